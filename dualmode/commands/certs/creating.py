"""`dualmode certs create` and `certs revoke`, which maintain a directory of certificates.

`create` issues what is missing, due or revoked, and keeps the rest. A file that it replaces is first copied to
`replaced/`, so no key is ever lost, and the next run repairs what an interrupted one has left.
"""

from __future__ import annotations

import datetime
import fcntl
import hashlib
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from dualmode.commands.certs.certificates import (
    CA_EXTRA_DAYS,
    CLIENT,
    DEFAULT_DAYS,
    MAX_DAYS,
    SERVER,
    Pair,
    intermediates,
    is_issued_by,
    issue,
    load_pair,
    make_ca,
)
from dualmode.commands.certs.hosts import hosts_of, parse_host
from dualmode.commands.certs.renewal import MEMBER_NAMES, check_user, identity, reason_to_replace
from dualmode.commands.certs.revocations import with_revoked
from dualmode.ctl.command_line.flags import UsageError
from dualmode.edge.tls.certificates import common_name, read_certificates
from dualmode.edge.tls.revocation import RevocationList
from dualmode.runtime.directories import make_private_directory, write_durably

LOCAL_HOSTS: Final = "localhost,127.0.0.1,::1"


def create(
    words: Sequence[str],
    dir: Path,  # noqa: A002
    hosts: str | None,
    client_cn: str,
    days: int,
    force: bool,
) -> None:
    """Issue the certificates that `dir` needs. `days` may be 0. Raises OSError, ValueError or UsageError."""
    if words:
        raise UsageError(f"certs create accepts only flags, got {words[0]}")
    names = [parse_host(host.strip()) for host in (LOCAL_HOSTS if hosts is None else hosts).split(",") if host.strip()]
    if not names:
        raise UsageError("--hosts requires at least one host name or address")
    try:
        users = [check_user(user) for user in dict.fromkeys(client_cn.split(","))]
    except ValueError as error:
        raise UsageError(f"--client-cn: {error}") from None
    dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    with _locked(dir):
        issuer = _Issuer(_Files(dir), datetime.datetime.now(datetime.UTC), days, force)
        issuer.update_members(names, are_requested=hosts is not None)
        # The proxy's certificate has no common name, or members would treat all its clients as that user.
        issuer.update("proxy", "")
        for user in dict.fromkeys([*users, *issuer.current_users()]):
            issuer.update(f"client-{user}", user)


def revoke(words: Sequence[str], dir: Path) -> None:  # noqa: A002
    """Add the certificates in some files, and those that they replaced, to crl.pem.

    Raises OSError, ValueError or UsageError.
    """
    with _locked(dir):
        files, revoked = _Files(dir), []
        replaced = [one for copy in dir.glob("replaced/*/*.pem") for one in read_certificates(copy.read_bytes())[:1]]
        for word in words:
            chain = read_certificates(Path(word).read_bytes())
            if not chain or not any(is_issued_by(ca, chain[0]) and ca != chain[0] for ca in files.certificates("ca")):
                raise ValueError(f"{word} has no certificate that the CA in {dir} has issued")
            revoked += [chain[0], *(one for one in replaced if _preceded(one, chain[0]))]
        file = dir / "crl.pem"
        files.revoked()
        now, earlier = datetime.datetime.now(datetime.UTC), file.read_bytes() if file.exists() else b""
        write_durably(file, with_revoked(earlier, revoked, [files.pair("ca")], now), 0o644)
        print(f"made {file}; certificates revoked by this command: {len(set(revoked))}")


def _preceded(earlier: x509.Certificate, later: x509.Certificate) -> bool:
    return earlier.subject == later.subject and earlier.not_valid_before_utc <= later.not_valid_before_utc


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    if (directory / "cluster.yml").exists() and (directory / "authorities").exists():
        raise ValueError(f"{directory} belongs to `dualmode setup`; copy ca.pem and ca-key.pem into a new directory")
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        with suppress(OSError):  # Network file systems cannot lock a directory.
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


class _Files:
    """A directory with the files NAME.pem and NAME-key.pem."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def paths(self, name: str) -> tuple[Path, Path]:
        """Return the paths of the certificate and the key."""
        return self.directory / f"{name}.pem", self.directory / f"{name}-key.pem"

    def certificates(self, name: str) -> list[x509.Certificate]:
        """Return the certificates in NAME.pem, or none if it is missing."""
        file = self.paths(name)[0]
        return read_certificates(file.read_bytes()) if file.exists() else []

    def pair(self, name: str) -> Pair:
        """Return a certificate and its key. Raises ValueError if either is missing or invalid."""
        certificate, key = self.paths(name)
        try:
            return load_pair(certificate.read_bytes(), key.read_bytes())
        except FileNotFoundError as error:
            raise ValueError(f"{error.filename} is missing") from None
        except ValueError as error:
            raise ValueError(f"{certificate} with {key}: {error}") from error

    def revoked(self) -> RevocationList | tuple[()]:
        """Return the certificates in crl.pem. Raises ValueError if it is damaged."""
        file = self.directory / "crl.pem"
        try:
            return RevocationList(file.read_bytes()) if file.exists() else ()
        except ValueError as error:
            raise ValueError(f"{file}: not a certificate revocation list, or a damaged one; restore it") from error

    def write(self, name: str, pair: Pair, reason: str, chain: Sequence[x509.Certificate] = ()) -> None:
        """Store a pair with the intermediate CAs in `chain`, and keep a copy of the files that it replaces."""
        certificate, key = self.paths(name)
        note = ""
        if earlier := {file.name: file.read_bytes() for file in (certificate, key) if file.exists()}:
            copies = self.directory / "replaced" / hashlib.sha256(b"".join(earlier.values())).hexdigest()[:12]
            make_private_directory(copies)
            for file, content in earlier.items():
                write_durably(copies / file, content, 0o600)
            note = f"; the previous one {reason}, and is in {copies}"
        write_durably(key, pair.key_pem, 0o600)
        appended = b"".join(one.public_bytes(Encoding.PEM) for one in chain)
        write_durably(certificate, pair.certificate_pem + appended, 0o644)
        print(f"made {certificate} and {key}{note}")


class _Issuer:
    """The CA of a directory, which is created if there is none or `force` is set."""

    def __init__(self, files: _Files, now: datetime.datetime, days: int, force: bool) -> None:
        self._files, self._now, self._days, self._force = files, now, days, force
        days = days or DEFAULT_DAYS
        self._revoked = files.revoked()
        ca_file = files.paths("ca")[0]
        if force or not any(file.exists() for file in (*files.paths("ca"), *self._issued_files())):
            files.write("ca", make_ca(now, days + CA_EXTRA_DAYS), "was given up")
            self._authority = files.pair("ca")
        else:
            self._authority = self._existing_authority()
            print(f"kept {ca_file}")
        self._trusted = files.certificates("ca")  # two CAs, while one replaces the other
        if (expiry := self._authority.certificate.not_valid_after_utc) < now:
            raise ValueError(f"{ca_file} expired on {expiry:%Y-%m-%d}; create a new CA in another --dir")
        if expiry < now + datetime.timedelta(days=days):
            print(
                f"warning: {ca_file} is valid only until {expiry:%Y-%m-%d}, and so is every certificate that it "
                "signs; to replace the CA, see `dualmode help tls`",
                file=sys.stderr,
            )

    def _issued_files(self) -> list[Path]:
        patterns = ("server.pem", "peer.pem", "proxy.pem", "client-*.pem")
        return [file for pattern in patterns for file in self._files.directory.glob(pattern)]

    def _existing_authority(self) -> Pair:
        remedy = "restore it, or create a new CA in another --dir"
        if not any(file.exists() for file in self._files.paths("ca")):
            raise ValueError(f"{self._issued_files()[0]} exists but the CA is missing; {remedy}")
        try:
            return self._files.pair("ca")
        except ValueError as error:
            raise ValueError(f"{error}; {remedy}") from error

    def update_members(self, hosts: Sequence[str], are_requested: bool) -> None:
        """Update server.pem and peer.pem, which keep their hosts. Unless `are_requested`, `hosts` are a default."""
        earlier = {
            name: [host for one in self._files.certificates(name)[:1] for host in hosts_of(one)]
            for name in ("server", "peer")
        }
        for name, own in earlier.items():
            kept = own or [host for others in earlier.values() for host in others]
            wanted = [*hosts, *(() if self._force else kept)] if are_requested else kept or hosts
            self.update(name, name, wanted)

    def current_users(self) -> list[str]:
        """Return the users whose certificates and keys are here, and who have not lost their access."""
        users = []
        for file in sorted(self._files.directory.glob("client-*.pem")):
            with suppress(ValueError):
                pair, user = self._files.pair(file.stem), file.stem.removeprefix("client-")
                is_trusted = any(is_issued_by(ca, pair.certificate) for ca in self._trusted)
                is_ours = common_name(pair.certificate_pem) == user and user not in MEMBER_NAMES
                if is_ours and is_trusted and identity(pair.certificate) not in self._revoked:
                    users.append(user)
        return users

    def update(self, name: str, subject: str, hosts: Sequence[str] = ()) -> None:
        """Issue the pair `name` for the common name `subject`, unless the existing one can stay."""
        try:
            certificate = self._files.pair(name).certificate
            reason = reason_to_replace(certificate, hosts, self._trusted, self._revoked, self._now)
        except ValueError:
            reason = "had no matching certificate and key"
        if reason:
            earlier = [
                (one.not_valid_after_utc - one.not_valid_before_utc).days for one in self._files.certificates(name)[:1]
            ]
            days = self._days or min(MAX_DAYS, max([DEFAULT_DAYS, *earlier]))
            pair = issue(self._authority, subject, hosts, SERVER if hosts else CLIENT, self._now, days)
            unexpired = [ca for ca in self._trusted if self._now <= ca.not_valid_after_utc]
            self._files.write(name, pair, reason, intermediates(pair.certificate, unexpired))
        else:
            print(f"kept {self._files.paths(name)[0]}")
