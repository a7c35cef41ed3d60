"""A record is evidence only while it matches its checksum."""

import pytest

from dualmode.member.directory import record_files


@pytest.mark.parametrize(("old", "new"), [("7", "8"), ('"step"', '"stop"'), ('"checksum"', '"other"'), ("}", "")])
def test_a_changed_record_is_refused(tmp_path, old, new):
    path = tmp_path / "record"
    record_files.write(path, {"step": 7})
    assert record_files.read(path)["step"] == 7
    start, _, end = path.read_text().rpartition(old)
    path.write_text(start + new + end)
    with pytest.raises(record_files.MALFORMED):
        record_files.read(path)
