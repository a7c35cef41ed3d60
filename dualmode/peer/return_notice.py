"""What `dualmode back-to-etcd` posts to the other members, so that they accept etcd in a member's place."""

from __future__ import annotations

from typing import Any, Final

from dualmode.runtime.frozen import frozen

#: The path on the peer listener.
RETURN_PATH: Final = "/dualmode/back-to-etcd"


@frozen
class ReturnNotice:
    """The statement that the data directory `data_dir_id` of a member now has etcd's format."""

    cluster_id: int
    member_id: int
    data_dir_id: str

    def to_json(self) -> dict[str, str]:
        """Return the body for `RETURN_PATH`."""
        return {"cluster": f"{self.cluster_id:x}", "member": f"{self.member_id:x}", "data_dir": self.data_dir_id}

    @classmethod
    def from_json(cls, body: Any) -> ReturnNotice:
        """Parse a body. Raises KeyError, TypeError or ValueError if it is invalid."""
        return cls(int(body["cluster"], 16), int(body["member"], 16), str(body["data_dir"]))
