"""What a host file says about its host, and where that host keeps its files."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Final

CONFIGURATION: Final = Path("/etc/dualmode")
#: A link to the directory with all TLS files, so that they change together.
TLS: Final = CONFIGURATION / "tls"
MEMBER_OPTIONS: Final = CONFIGURATION / "member.yml"
PROXY_OPTIONS: Final = CONFIGURATION / "proxy.yml"
#: The variables of the backup job, and those of them that a member needs to read a bucket.
VARIABLES: Final = CONFIGURATION / "client.env"
BUCKET_VARIABLES: Final = CONFIGURATION / "bucket.env"
APPLIED: Final = CONFIGURATION / "applied.json"
#: What a host file tells `setup status`. The member or the proxy passes it on.
NOTES: Final = CONFIGURATION / "notes.json"
STATE_DIRECTORY: Final = Path("/var/lib/dualmode")
DATA: Final = STATE_DIRECTORY / "data"
PROXY_DATA: Final = STATE_DIRECTORY / "proxy"
DEFAULT_BACKUPS: Final = Path("/var/lib/dualmode-backup")
#: The certificates of a member and of a proxy. Each has the files NAME.pem and NAME-key.pem.
PAIRS: Final = ("server", "peer", "client-root")
PROXY_PAIRS: Final = ("server", "client")
#: The file in `TLS` with which a proxy logs in for its clients. It changes together with the revocations.
PASSWORDS: Final = "passwords"
#: The entry of a host file with the CAs that are trusted until all hosts present certificates from the new one.
INTERIM_CAS: Final = "interim-ca.pem"
#: A proxy has this unit too, with another command.
MEMBER_UNIT: Final = "dualmode.service"
BACKUP_UNITS: Final = ("dualmode-backup.service", "dualmode-backup-check.service", "dualmode-backup-check.timer")


@dataclass(frozen=True)
class Manifest:
    """The file `manifest.json` in a host file. The host keeps the last one that it has applied."""

    host: str
    #: The members' hosts.
    hosts: list[str]
    #: The hosts that have been removed. The file of such a host stops its member or proxy.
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
    is_proxy: bool = False
    has_backup_job: bool = True
    #: A digest of the backup job's variables, and of whether this host runs it.
    backup_settings: str = ""
    #: The paths in the options to which the unit's user must be able to write, and those that it only reads.
    written_paths: list[str] = field(default_factory=list)
    read_paths: list[str] = field(default_factory=list)

    @property
    def role(self) -> str:
        return "proxy" if self.is_proxy else "member"

    @property
    def options(self) -> Path:
        return PROXY_OPTIONS if self.is_proxy else MEMBER_OPTIONS

    @property
    def pairs(self) -> tuple[str, ...]:
        """The names of this host's certificates. The last is that for the members' client ports."""
        return PROXY_PAIRS if self.is_proxy else PAIRS

    @property
    def cluster_port(self) -> tuple[int, str]:
        """The members' port that this host's server depends on, and the name of its certificate for that."""
        return (self.client_port, "client") if self.is_proxy else (self.peer_port, "peer")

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
