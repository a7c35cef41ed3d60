"""The interval tree, checked against a list of intervals."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.member.watch.interval_tree import IntervalTree, Node
from tests.member.watch.intervals import INTERVALS, KEYS, check_tree


@pytest.mark.slow
@given(st.lists(INTERVALS, max_size=40, unique=True), KEYS, st.randoms(use_true_random=False))
def test_lookups_match_a_linear_scan(intervals: list[tuple[bytes, bytes | None]], key: bytes, random: Any) -> None:
    tree: IntervalTree[Node] = IntervalTree()
    nodes = [Node(low, high) for low, high in intervals]
    for node in nodes:
        tree.add(node)
        check_tree(tree.root)
    random.shuffle(nodes)
    while True:
        found: list[Node] = []
        tree.search(key, found)
        assert len(found) == len(set(found))
        assert set(found) == {
            candidate
            for candidate in nodes
            if candidate.low <= key and (candidate.high is None or key < candidate.high)
        }
        assert set(check_tree(tree.root)) == set(nodes)
        if not nodes:
            return
        tree.remove(nodes.pop())


def test_the_tree_stays_shallow_with_ten_thousand_intervals() -> None:
    tree: IntervalTree[Node] = IntervalTree()
    for number in range(10_000):
        tree.add(Node(b"k%06d/" % number, b"k%06d0" % number))

    def depth(node: Node | None) -> int:
        return 0 if node is None else 1 + max(depth(node.left), depth(node.right))

    # A random search tree of this size is about 31 deep; chance alone does not make it twice as deep.
    assert depth(tree.root) < 62
