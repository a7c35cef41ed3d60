"""What a host file says about its host, and where that host keeps its files."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Final

CONFIGURATION: Final = Path("/etc/dualmode")
#: A link to the directory with all TLS files, so that they change together.
TLS: Final = CONFIGURATION / "tls"
#: The certificates of a host. Each has the files NAME.pem and NAME-key.pem.
PAIRS: Final = ("server", "peer", "client-root")
#: The entry of a host file with the CAs that are trusted until all hosts present certificates from the new one.
INTERIM_CAS: Final = "interim-ca.pem"
MEMBER_UNIT: Final = "dualmode.service"
BACKUP_UNITS: Final = ("dualmode-backup.service", "dualmode-backup-check.service", "dualmode-backup-check.timer")


@dataclass(frozen=True)
class Manifest:
    """The file `manifest.json` in a host file. The host keeps the last one that it has applied."""

    host: str
    hosts: list[str]
    #: The hosts that have been removed. The file of such a host stops its member.
    removed: list[str] = field(default_factory=list)
    client_port: int = 2379
    peer_port: int = 2380
    #: When the directory last changed, in Unix seconds. It rises even if the clock does not.
    built_at: int = 0
    #: A name for each state of the directory up to this one. A copy that is built later lacks some.
    history: list[str] = field(default_factory=list)
    #: The SHA-256 of each CA that the cluster trusts or has trusted.
    authorities: list[str] = field(default_factory=list)
    revoked_serials: list[int] = field(default_factory=list)
    #: If the old CA stays until every connected client has left it, the key identifier of the new one, in hexadecimal.
    awaited_key_id: str = ""
    #: A digest of the wheels.
    program: str = ""
    release: str = ""
    oldest_peer: str = ""
    #: The data directory and that of the log, if they are not the default ones.
    directories: list[str] = field(default_factory=list)
    enables_auth: bool = True

    @property
    def is_leaving(self) -> bool:
        return self.host in self.removed

    def to_json(self) -> bytes:
        """Return the contents of the file."""
        return json.dumps(asdict(self), indent=1).encode()

    @classmethod
    def from_json(cls, content: bytes) -> Manifest:
        """Parse the file. A later release may add fields."""
        values = json.loads(content)
        return cls(**{one.name: values[one.name] for one in fields(cls) if one.name in values})


def url(host: str, port: int) -> str:
    """Return the URL of a member's port."""
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
