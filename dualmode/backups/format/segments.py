"""The format of a segment, an immutable file of whole, consecutive revisions. There is no I/O here.

The name has every fact that listing and pruning need, because a job may lack the permission and the key to read:

    STEM_CHAIN_NUMBER_AFTER-LAST_UNTIL_[SAMPLE_]DIGEST.changes[.age]

SAMPLE describes the last write, if there is one: its place within revision LAST, and its digest. Once a chain knows
an author (`storage/authors.py`), NUMBER has 16 digits: 1, six for the position in the chain, and the nine last ones of
the author of revision LAST. Earlier releases sort such names correctly, and would not accept another field.

The contents are one line of JSON with the marks and the TTLs, and then the rows, each preceded by its two lengths.
"""

from __future__ import annotations

import hashlib
import json
import re
import struct
from collections.abc import Sequence
from pathlib import Path
from sys import intern
from typing import Any, Final, NamedTuple

from dualmode.api import mvccpb
from dualmode.backups.errors import DamagedBackupError, MissingKeyError
from dualmode.backups.format.encryption import decrypt_bytes, encrypt_bytes
from dualmode.backups.format.folded_snapshots import Row, is_deletion, revision_in, sub_revision_in
from dualmode.backups.format.lineage import sample_of
from dualmode.backups.format.names import ENCRYPTED_SUFFIX, Sample, parse_stem
from dualmode.backups.locations.interface import CHANGES_FOLDER
from dualmode.storage.mvcc.keyvalue import lease_of

_NAME: Final = re.compile(
    r"([^_]+)_([0-9a-f]+)_([0-9]+)_([0-9]+)-([0-9]+)_([0-9]+)_(?:([0-9a-f]+)\.([0-9a-f]+)_)?([0-9a-f]{16})"
    r"\.changes(\.age)?"
)
_LENGTHS: Final = struct.Struct(">BI")
#: A segment names the remainder of its author's ID by this number.
AUTHOR_MODULUS: Final = 10**9
_WITH_AUTHOR: Final = 10**15


class Mark(NamedTuple):
    """The revision that a linearizable read returned, and the job's Unix time just after it."""

    time: float
    revision: int


class FormerTtl(NamedTuple):
    """The TTL of a lease whose ID later rows of the same segment use with another TTL."""

    lease_id: int
    #: The TTL applies to the rows up to this revision.
    revision: int
    #: It is 0 if the lease had ended before it was looked up.
    ttl_seconds: int


class Contents(NamedTuple):
    """What a segment holds."""

    rows: list[Row]
    #: Oldest first, beginning with the last one of the previous segment. None is beyond the segment's last revision.
    marks: list[Mark]
    #: The last TTL in seconds of each lease that the rows use, unless it had ended before it was looked up.
    ttls: dict[int, int]
    #: Oldest first.
    former_ttls: Sequence[FormerTtl] = ()
    #: Whether the cluster had authentication enabled.
    has_authentication: bool = False

    def ttls_at(self, revision: int) -> dict[int, int]:
        """Return `ttls` as if the segment had ended at `revision`, after which a lease ID may be granted again."""
        if not self.rows or revision_in(self.rows[-1][0]) <= revision:
            return self.ttls
        used_at = {
            lease_of(value): revision_in(name)
            for name, value in self.rows
            if revision_in(name) <= revision and not is_deletion(name)
        }
        ttls = {lease_id: self.ttls.get(lease_id, 0) for lease_id in used_at}
        for former in reversed(self.former_ttls):
            if former.lease_id in used_at and used_at[former.lease_id] <= former.revision:
                ttls[former.lease_id] = former.ttl_seconds
        return {lease_id: ttl_seconds for lease_id, ttl_seconds in ttls.items() if ttl_seconds}


class Segment(NamedTuple):
    """The name of a segment, which has the revisions after `after` up to `last`."""

    #: The stem of the chain's backup, and the random ID of the chain.
    stem: str
    chain_id: str
    number: int
    after: int
    last: int
    #: The Unix time of the last mark, rounded down to milliseconds, or 0 if the chain has none yet.
    until_milliseconds: int = 0
    #: Covers the rest of the name and the stored bytes.
    digest: str = ""
    is_encrypted: bool = False
    #: Its last write, by which a later snapshot shows that it has the same past.
    sample: Sample | None = None
    #: The author of `last`, modulo `AUTHOR_MODULUS`. It is 0 if that is unknown, and None if the chain has known none.
    author: int | None = None

    @property
    def until(self) -> float:
        return self.until_milliseconds / 1000

    @property
    def path(self) -> str:
        """The file's name within the location."""
        number = self.number if self.author is None else _WITH_AUTHOR + self.number * AUTHOR_MODULUS + self.author
        facts = f"{self.stem}_{self.chain_id}_{number:06}_{self.after}-{self.last}_{self.until_milliseconds}"
        sample = f"{self.sample.sub_revision:x}.{self.sample.digest:x}_" if self.sample else ""
        return f"{CHANGES_FOLDER}/{facts}_{sample}{self.digest}.changes{ENCRYPTED_SUFFIX * self.is_encrypted}"


def parse_segment(name: str) -> Segment | None:
    """Return the segment that the file `name` is, or None if it is another file."""
    match = _NAME.fullmatch(name)
    if match is None or parse_stem(match[1]) is None:
        return None
    number, after, last, until = map(int, match.group(3, 4, 5, 6))
    sample = Sample(last, int(match[7], 16), int(match[8], 16)) if match[7] else None
    number, author = divmod(number - _WITH_AUTHOR, AUTHOR_MODULUS) if number >= _WITH_AUTHOR else (number, None)
    stem, chain_id = intern(match[1]), intern(match[2])
    return Segment(stem, chain_id, number, after, last, until, match[9], bool(match[10]), sample, author)


def parse_renamed(name: str) -> Segment | None:
    """Return the segment whose name `name` extends, as after compression or during a copy, or None."""
    match = None if name.endswith((".changes", ".changes.age")) else _NAME.match(name)
    return parse_segment(match[0]) if match and match[0] != name else None


def _digest(segment: Segment, data: bytes) -> str:
    digest = hashlib.sha256(segment._replace(digest="").path.encode())
    digest.update(data)
    return digest.hexdigest()[:16]


def encode(segment: Segment, contents: Contents, recipients: Sequence[Any]) -> tuple[Segment, bytes]:
    """Return the complete name and the bytes to store, encrypted if there are `recipients`."""
    header: dict[str, object] = {"marks": contents.marks, "ttls": list(contents.ttls.items())}
    if contents.former_ttls:
        header["formerTtls"] = contents.former_ttls
    if contents.has_authentication:
        header["authEnabled"] = True
    parts = [json.dumps(header).encode(), b"\n"]
    for name, value in contents.rows:
        parts += _LENGTHS.pack(len(name), len(value)), name, value
    data = encrypt_bytes(b"".join(parts), recipients) if recipients else b"".join(parts)
    until = round(contents.marks[-1].time * 1000) if contents.marks else 0
    sample = None
    if contents.rows:
        name, value = contents.rows[-1]
        sample = sample_of(segment.last, sub_revision_in(name), mvccpb.KeyValue.FromString(value))
    segment = segment._replace(until_milliseconds=until, is_encrypted=bool(recipients), sample=sample)
    return segment._replace(digest=_digest(segment, data)), data


def verify(segment: Segment, data: bytes, address: str) -> None:
    """Raise DamagedBackupError unless `data`, which was read from `address`, matches the name. It needs no key."""
    if _digest(segment, data) != segment.digest:
        raise DamagedBackupError(f"{address} is damaged or incomplete")


def decode(segment: Segment, data: bytes, identity: Path | None, address: str) -> Contents:
    """Verify, decrypt and parse a segment. The errors are those of `encryption.decrypt`."""
    verify(segment, data, address)
    if segment.is_encrypted:
        if identity is None:
            raise MissingKeyError(f"{address} is encrypted, and no secret key file was given")
        data = decrypt_bytes(data, identity, address)
    position = data.index(b"\n") + 1
    header, rows = json.loads(data[:position]), []
    while position < len(data):
        name_bytes, value_bytes = _LENGTHS.unpack_from(data, position)
        start = position + _LENGTHS.size + name_bytes
        position = start + value_bytes
        rows.append((data[start - name_bytes : start], data[start:position]))
    former_ttls = tuple(FormerTtl(*former) for former in header.get("formerTtls", ()))
    marks = [Mark(*mark) for mark in header["marks"]]
    return Contents(rows, marks, dict(header["ttls"]), former_ttls, header.get("authEnabled", False))
