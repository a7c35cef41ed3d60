"""The data of one simulated member."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from dualmode.raft import Entry, HardState


@dataclass
class Volume:
    """A member's identity, log and store. The store has only the buckets of the membership."""

    cluster_id: int
    member_id: int
    entries: list[Entry] = field(default_factory=list)
    hard_state: HardState = field(default_factory=lambda: HardState(0, 0, 0))
    applied_index: int = 0
    rows: dict[tuple[bytes, bytes], bytes] = field(default_factory=dict)
    reached: dict[int, int] = field(default_factory=dict)
    is_damaged: bool = False
    #: Known only to the simulation, which uses it to stay within the faults that a cluster can survive.
    is_copy: bool = False

    def copy(self) -> Volume:
        return replace(self, entries=list(self.entries), rows=dict(self.rows), reached=dict(self.reached), is_copy=True)

    def bucket_get(self, bucket: bytes, key: bytes) -> bytes | None:
        return self.rows.get((bucket, key))

    def bucket_rows(self, bucket: bytes) -> list[tuple[bytes, bytes]]:
        return sorted((key, value) for (name, key), value in self.rows.items() if name == bucket)

    def bucket_put(self, bucket: bytes, key: bytes, value: bytes) -> None:
        self.rows[bucket, key] = value

    def bucket_delete(self, bucket: bytes, key: bytes) -> None:
        self.rows.pop((bucket, key), None)
