"""An interval tree that finds the key ranges that contain a key.

The tree is a treap: a search tree ordered by (start, end) and a heap ordered by a pseudo-random priority, which keeps
it roughly balanced. The priority is the interval's hash, which Python salts per process, so a client cannot choose
intervals that degrade the tree to a list. Each node stores the greatest end in its subtree, so a search skips subtrees
that end before the key as well as those that start after it.
"""

from __future__ import annotations

from typing import Any, Generic, TypeVar


class Node:
    """An interval [low, high). Subclasses add the data that is stored with it."""

    __slots__ = ("greatest_end", "high", "left", "low", "order", "priority", "right")

    def __init__(self, low: bytes, high: bytes | None) -> None:
        self.low = low
        #: None means unbounded.
        self.high = high
        self.order = (low, high is None, high or b"")
        self.priority = hash(self.order)
        # The children have the tree's node type.
        self.left: Any = None
        self.right: Any = None
        self.greatest_end = high

    def refresh(self) -> None:
        """Recompute `greatest_end` from this node and its children."""
        end = self.high
        for child in (self.left, self.right):
            if child is not None and end is not None:
                other = child.greatest_end
                end = None if other is None else max(end, other)
        self.greatest_end = end


N = TypeVar("N", bound=Node)


class IntervalTree(Generic[N]):
    """A tree of nodes with distinct intervals."""

    __slots__ = ("root",)

    def __init__(self) -> None:
        self.root: N | None = None

    def add(self, node: N) -> None:
        """Add a node that is in no tree."""
        self.root = _insert(self.root, node)

    def remove(self, node: N) -> None:
        """Remove a node of this tree."""
        self.root = _remove(self.root, node)

    def search(self, key: bytes, found: list[N]) -> None:
        """Append the nodes whose interval contains `key` to `found`."""
        if self.root is None:
            return
        pending = [self.root]
        while pending:
            node = pending.pop()
            end = node.greatest_end
            if end is not None and end <= key:
                continue
            if node.left is not None:
                pending.append(node.left)
            if node.low <= key:
                if node.high is None or key < node.high:
                    found.append(node)
                if node.right is not None:
                    pending.append(node.right)


def _insert(node: N | None, new: N) -> N:
    if node is None:
        return new
    if new.priority > node.priority:
        new.left, new.right = _split(node, new)
        new.refresh()
        return new
    if new.order < node.order:
        node.left = _insert(node.left, new)
    else:
        node.right = _insert(node.right, new)
    node.refresh()
    return node


def _split(node: N | None, at: N) -> tuple[N | None, N | None]:
    """Split a subtree into the nodes before and after `at`."""
    if node is None:
        return None, None
    if node.order < at.order:
        node.right, after = _split(node.right, at)
        node.refresh()
        return node, after
    before, node.left = _split(node.left, at)
    node.refresh()
    return before, node


def _remove(node: N | None, removed: N) -> N | None:
    assert node is not None
    if node is removed:
        merged: N | None = _merge(removed.left, removed.right)
        removed.left = removed.right = None
        return merged
    if removed.order < node.order:
        node.left = _remove(node.left, removed)
    else:
        node.right = _remove(node.right, removed)
    node.refresh()
    return node


def _merge(before: N | None, after: N | None) -> N | None:
    """Join two subtrees. Every node of `before` must precede every node of `after`."""
    if before is None or after is None:
        return before or after
    if before.priority > after.priority:
        before.right = _merge(before.right, after)
        before.refresh()
        return before
    after.left = _merge(before, after.left)
    after.refresh()
    return after
