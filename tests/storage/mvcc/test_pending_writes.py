"""An apply batch sees its own writes on top of the backend's rows."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.storage.mvcc.pending_writes import merge

KEYS = st.binary(max_size=2)


@pytest.mark.slow
@given(st.dictionaries(KEYS, st.binary(max_size=1)), st.dictionaries(KEYS, st.one_of(st.none(), st.binary(max_size=1))))
def test_merge_equals_a_dictionary_update(stored: dict[bytes, bytes], written: dict[bytes, bytes | None]) -> None:
    """`merge` overlays uncommitted writes on sorted stored rows. A written value of None is a deletion."""
    merged = list(merge(iter(sorted(stored.items())), sorted(written), written))
    expected = {key: value for key, value in {**stored, **written}.items() if value is not None}
    assert merged == sorted(expected.items())
