"""Dividing the variants of an expensive test between CI's two tiers."""

import pytest


def full_except(values, *first_tier):
    """Return `values` as parameters, of which only those in `first_tier` are not marked `full`."""
    assert set(first_tier) <= set(values)
    return [value if value in first_tier else pytest.param(value, marks=pytest.mark.full) for value in values]
