"""What `status` expects of the running hosts. It has no secret, so a monitoring machine can have a copy."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, fields
from typing import Final

#: The file's name in root's directory.
NAME: Final = "expected.json"


@dataclass(frozen=True)
class Expiry:
    """The validity of a certificate in Unix seconds, what it is, and how to replace it."""

    ends_at: float
    lifetime_seconds: float
    subject: str
    remedy: str


@dataclass(frozen=True)
class Expected:
    """A summary of the directory."""

    built_at: int
    #: A digest of the wheels.
    program: str
    #: Whether a proxy of that program reports what it has loaded.
    reports_proxies: bool
    client_port: int
    hosts: list[str]
    proxies: list[str]
    backup_hosts: list[str]
    #: By host, the SHA-256 of each file that its server loads, by its name in /etc/dualmode.
    files: dict[str, dict[str, str]]
    #: By host, `Manifest.backup_settings`.
    backup_settings: dict[str, str]
    #: The serial number of each user's newest certificate.
    users: dict[str, int]
    #: The certificates that no application can be using: those of the hosts and of `setup`, and the revoked ones.
    other_serials: list[int]
    expiries: list[Expiry]
    is_adopted: bool
    #: The users whose passwords are known to a revoked holder, and how to replace each.
    exposed_passwords: dict[str, str]
    #: By user, the earlier passwords, which must not log in.
    ended_passwords: dict[str, list[str]]
    #: What an unfinished new CA needs next.
    next_step: str

    def to_json(self) -> bytes:
        """Return the contents of the file."""
        return json.dumps(asdict(self), indent=1).encode()

    @classmethod
    def from_json(cls, content: bytes) -> Expected:
        """Parse the file. Raises ValueError."""
        try:
            values = json.loads(content)
            values["expiries"] = [Expiry(**one) for one in values["expiries"]]
            return cls(**{one.name: values[one.name] for one in fields(cls)})
        except (LookupError, TypeError, ValueError, RecursionError):
            raise ValueError(f"{NAME} is damaged or from another release; copy root's directory again") from None
