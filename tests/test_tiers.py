"""`--sample-full` leaves out variants, but never a whole test."""

from types import SimpleNamespace

from tests.tiers import further_full_variants


def item(nodeid, *markers):
    return SimpleNamespace(nodeid=nodeid, get_closest_marker=lambda name: name in markers)


def test_only_full_variants_after_the_first_are_left_out():
    items = [item("a::f[1]"), item("a::f[2]", "full"), item("a::f[3]", "full"), item("a::f[4]", "slow")]
    items += [item("a::g", "full"), item("b::f[1]", "full")]
    assert [one.nodeid for one in further_full_variants(items)] == ["a::f[3]"]
