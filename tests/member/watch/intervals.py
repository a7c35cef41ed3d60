"""Hypothesis strategies for key intervals, and an invariant check for the interval tree."""

from __future__ import annotations

from hypothesis import strategies as st

from dualmode.member.watch.interval_tree import Node

#: The key space is small, so that interval ends often coincide with keys.
KEYS = st.lists(st.sampled_from([0, 1, 255]), max_size=3).map(bytes)
INTERVALS = st.tuples(KEYS, st.none() | KEYS)


def check_tree(node: Node | None) -> list[Node]:
    """Check the invariants of every subtree, and return the nodes in order."""
    if node is None:
        return []
    left, right = check_tree(node.left), check_tree(node.right)
    below = left + right
    assert all(child.order < node.order for child in left)
    assert all(child.order > node.order for child in right)
    assert all(child.priority <= node.priority for child in below)
    ends = [candidate.high for candidate in [node, *below]]
    assert node.greatest_end == (None if None in ends else max(end for end in ends if end is not None))
    return [*left, node, *right]
