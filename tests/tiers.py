"""Dividing the variants of an expensive test between CI's two tiers."""

import pytest


def full_except(values, *first_tier):
    """Return `values` as parameters, of which only those in `first_tier` are not marked `full`."""
    assert set(first_tier) <= set(values)
    return [value if value in first_tier else pytest.param(value, marks=pytest.mark.full) for value in values]


def further_full_variants(items):
    """Yield the tests marked `full`, except for the first such variant of each test function."""
    sampled = set()
    for item in items:
        if item.get_closest_marker("full"):
            function = item.nodeid.partition("[")[0]
            if function in sampled:
                yield item
            sampled.add(function)
