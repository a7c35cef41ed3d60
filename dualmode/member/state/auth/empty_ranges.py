"""Authorization of ranges whose end is not after their start, with the same result as in etcd.

Such a range has no keys, but it can be part of a transaction that writes, so all members must agree on it. etcd
searches a red-black interval tree of permissions and prunes subtrees in a way that assumes a non-empty range. The
result depends on the shape of the tree, so this module builds the same tree.
"""

from __future__ import annotations

from collections.abc import Iterable

_LEFT, _RIGHT = 0, 1


class _Node:
    """One permission, [low, high). A `high` of None is unbounded."""

    __slots__ = ("children", "high", "is_red", "low", "parent")

    def __init__(self, low: bytes, high: bytes | None, parent: _Node | None) -> None:
        self.low = low
        self.high = high
        self.parent = parent
        self.children: list[_Node | None] = [None, None]
        self.is_red = parent is not None

    @property
    def side(self) -> int:
        """Whether this node is its parent's left or right child."""
        assert self.parent is not None
        return _LEFT if self.parent.children[_LEFT] is self else _RIGHT

    def ends_after(self, key: bytes) -> bool:
        """Return whether any interval in this subtree ends after `key`."""
        if self.high is None or self.high > key:
            return True
        return any(child is not None and child.ends_after(key) for child in self.children)


class PermissionTree:
    """A user's readable or writable intervals, inserted in etcd's order: by role, then as stored in the role."""

    def __init__(self, intervals: Iterable[tuple[bytes, bytes | None]]) -> None:
        self._root: _Node | None = None
        for low, high in intervals:
            self._insert(low, high)

    def allows(self, low: bytes, high: bytes) -> bool:
        """Return whether etcd permits the empty range [low, high), where `high` is not greater than `low`."""
        return self._finds(self._root, low, high)

    def _finds(self, node: _Node | None, low: bytes, high: bytes) -> bool:
        if node is None:
            return False
        left, right = node.children
        if low < node.low:
            return self._finds(left, low, high)
        if node.high is None or low < node.high:
            return True
        if node.low >= high or not node.ends_after(low):
            return False
        return self._finds(left, low, high) or self._finds(right, low, high)

    def _insert(self, low: bytes, high: bytes | None) -> None:
        parent, place = None, self._root
        while place is not None:
            parent, place = place, place.children[low >= place.low]
        node = _Node(low, high, parent)
        if parent is None:
            self._root = node
        else:
            parent.children[low >= parent.low] = node
            self._balance(node)

    def _balance(self, node: _Node) -> None:
        """Restore the rule that no red node has a red parent."""
        while (parent := node.parent) is not None and parent.is_red:
            above = parent.parent
            assert above is not None, "the root is black"
            side = parent.side
            uncle = above.children[1 - side]
            above.is_red = True
            if uncle is not None and uncle.is_red:
                parent.is_red = uncle.is_red = False
                node = above
                continue
            if node.side != side:
                self._rotate(parent, side)
                parent = node
            parent.is_red = False
            self._rotate(above, 1 - side)
            break
        assert self._root is not None
        self._root.is_red = False

    def _rotate(self, node: _Node, side: int) -> None:
        """Rotate `node` down to `side`, so that its child on the other side takes its place."""
        child = node.children[1 - side]
        assert child is not None
        moved = child.children[side]
        node.children[1 - side] = moved
        if moved is not None:
            moved.parent = node
        child.parent = node.parent
        if node.parent is None:
            self._root = child
        else:
            node.parent.children[node.side] = child
        child.children[side] = node
        node.parent = child
