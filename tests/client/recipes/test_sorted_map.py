"""The sorted mapping behind a mirror, compared with a dict."""

import random

import pytest

from dualmode.client.recipes import sorted_map
from dualmode.client.recipes.sorted_map import SortedMap


@pytest.mark.parametrize("seed", range(10))
def test_each_version_keeps_its_own_sorted_contents(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_map, "_BLOCK_KEYS", 4)
    rng, current, model, versions = random.Random(seed), SortedMap(), {}, []
    keys = [b"%02d" % number for number in range(40)]
    for step in range(120):
        current = current.successor()
        for key in rng.choices(keys, k=rng.randrange(12)):
            if rng.random() < (0.8, 0.0)[step // 30 % 2]:  # The map fills and empties in turn.
                current.put(key, step)
                model[key] = step
            else:
                current.discard(key)
                model.pop(key, None)
        versions.append((current, dict(sorted(model.items()))))
    for found, expected in versions:
        assert (list(found), list(found.values())) == (list(expected), list(expected.values()))
        assert (len(found), list(found.items())) == (len(expected), list(expected.items()))
        assert [found.get(key) for key in keys] == [expected.get(key) for key in keys]
        assert max(map(len, found._blocks)) <= 4
        assert all(found._blocks) or len(found._blocks) == 1
