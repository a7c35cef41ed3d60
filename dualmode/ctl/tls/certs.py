"""`dualmode certs`, which creates a cluster's certificates and shows the contents of certificate files.

Existing files are kept, so a second run can add a user without invalidating the others. A certificate is replaced only
if no CA in `ca.pem` signed it or it lacks a requested host. `--force` regenerates everything.
"""

from __future__ import annotations

import datetime
import re
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from cryptography import x509

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, UsageError, boolean, number, text
from dualmode.ctl.invocation.local_tools import run_tool
from dualmode.ctl.tls.certificates import (
    CLIENT,
    SERVER,
    Pair,
    describe,
    general_name,
    hosts_of,
    is_issued_by,
    issue,
    load_pair,
    make_ca,
)
from dualmode.edge.tls.certificates import irregularities
from dualmode.edge.tls.compatibility import find_problems, obsolete_hash
from dualmode.runtime.directories import write_durably

_MOST_DAYS: Final = 3650
#: How much longer the CA is valid than its first certificates, so that it can renew them.
_CA_EXTRA_DAYS: Final = 3650
_HOSTS: Final = "localhost,127.0.0.1,::1"
#: Restricted because the common name becomes part of a file name.
_COMMON_NAME: Final = re.compile(r"[A-Za-z0-9_@+.-]{1,64}")


def main(arguments: Sequence[str]) -> int:
    """Run `dualmode certs` and return the exit code."""
    return run_tool(CERTS, arguments)


def _create(words: Sequence[str], dir: Path, hosts: str, client_cn: str, days: int, force: bool) -> None:  # noqa: A002
    """Create the certificates that are missing from `dir`. Raises OSError, ValueError or UsageError."""
    if words:
        raise UsageError(f"certs create accepts only flags, got {words[0]}")
    now = datetime.datetime.now(datetime.UTC)
    names = [host.strip() for host in hosts.split(",") if host.strip()]
    if not names:
        raise UsageError("--hosts requires at least one host name or address")
    users = list(dict.fromkeys(client_cn.split(",")))
    for user in users:
        if not _COMMON_NAME.fullmatch(user):
            raise UsageError(f"--client-cn: {user!r}: use 1 to 64 letters, digits or the characters _@+.-")
    client_names = [f"client-{user}" for user in users]
    dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    maker = _Maker(dir, force)
    maker.check("ca", ["server", "peer", "proxy", *client_names])
    authority = maker.take("ca", partial(make_ca, now, days + _CA_EXTRA_DAYS))
    if (expiry := authority.certificate.not_valid_after_utc) < now + datetime.timedelta(days=days):
        print(
            f"warning: {dir / 'ca.pem'} is valid only until {expiry:%Y-%m-%d}, and so is every certificate that it "
            "signs; to replace the CA, see `dualmode help tls`",
            file=sys.stderr,
        )
    trusted = _read_certificates(str(dir / "ca.pem"))  # two CAs, while one replaces the other

    def is_issued_by_ca(certificate: x509.Certificate) -> bool:
        return any(is_issued_by(one, certificate) for one in trusted)

    wanted = {general_name(name) for name in names} if hosts != _HOSTS else set()
    for name in ("server", "peer"):
        maker.take(
            name,
            partial(issue, authority, name, names, SERVER, now, days),
            lambda certificate: is_issued_by_ca(certificate) and wanted <= hosts_of(certificate),
        )
    # The proxy's certificate has no common name, or members would treat all its clients as that user.
    maker.take("proxy", partial(issue, authority, "", (), CLIENT, now, days), is_issued_by_ca)
    for name, user in zip(client_names, users, strict=True):
        maker.take(name, partial(issue, authority, user, (), CLIENT, now, days), is_issued_by_ca)


def _show(words: Sequence[str], ca: str) -> None:
    """Print the certificates in a PEM file and any reason why OpenSSL rejects them. Raises ValueError, UsageError."""
    if len(words) != 1 or not Path(words[0]).is_file():
        raise UsageError("certs show requires the path of one existing file")
    certificates = _read_certificates(words[0])
    trusted = _read_certificates(ca) if ca else []
    known = [*certificates, *trusted]
    is_trusted = not ca or any(_may_be_trusted(one, issuer) for one in certificates for issuer in trusted)
    now = datetime.datetime.now(datetime.UTC)
    for certificate in certificates:
        problems = [("problem", problem) for problem in find_problems(certificate, known)]
        if not is_trusted and certificate is certificates[0]:
            problems.append(("problem", f"no CA in {ca} has signed it; add its CA to that file, or reissue it"))
        for label, value in describe(certificate, now) + problems:
            print(f"{label + ':':10} {value}")
        if certificate is not certificates[-1]:
            print()


def _may_be_trusted(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    """Return whether `certificate` is `ca` or comes from it. With an obsolete hash, only the names can be compared."""
    if obsolete_hash(certificate) and certificate.issuer == ca.subject:
        return True
    return certificate == ca or is_issued_by(ca, certificate)


def _read_certificates(file: str) -> list[x509.Certificate]:
    pem = Path(file).read_bytes()
    for message in irregularities(file, pem):
        print(f"warning: {message}", file=sys.stderr)
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError as error:
        raise ValueError(f"{file}: contains no PEM certificate") from error


class _Maker:
    """A directory of certificates and keys, which creates those that are missing."""

    def __init__(self, directory: Path, force: bool) -> None:
        self._directory = directory
        self._force = force

    def check(self, authority: str, names: Sequence[str]) -> None:
        """Raise ValueError if a certificate or key lacks its counterpart, or if certificates exist without the CA."""
        if self._force:
            return
        for name in (authority, *names):
            certificate, key = self._certificate(name), self._key(name)
            if certificate.exists() != key.exists():
                there, missing = (certificate, key) if certificate.exists() else (key, certificate)
                raise ValueError(f"{there} exists but {missing} is missing; restore it, or regenerate with --force")
        if not self._certificate(authority).exists():
            orphans = [str(self._certificate(name)) for name in names if self._certificate(name).exists()]
            if orphans:
                raise ValueError(f"{orphans[0]} exists but the CA is missing; restore it, or regenerate with --force")

    def take(
        self,
        name: str,
        make: Callable[[], Pair],
        is_usable: Callable[[x509.Certificate], bool] = lambda certificate: True,
    ) -> Pair:
        """Return the pair called `name`: the existing one if `is_usable` accepts it, and otherwise a new one.

        Raises ValueError if the existing files are invalid, and OSError if they cannot be read or written.
        """
        certificate, key = self._certificate(name), self._key(name)
        if certificate.exists() and not self._force:
            try:
                there = load_pair(certificate.read_bytes(), key.read_bytes())
            except ValueError as error:
                raise ValueError(f"{certificate} with {key}: {error}") from error
            if is_usable(there.certificate):
                print(f"kept {certificate}")
                return there
        pair = make()
        write_durably(key, pair.key_pem, 0o600)
        write_durably(certificate, pair.certificate_pem, 0o644)
        print(f"made {certificate} and {key}")
        return pair

    def _certificate(self, name: str) -> Path:
        return self._directory / f"{name}.pem"

    def _key(self, name: str) -> Path:
        return self._directory / f"{name}-key.pem"


CERTS: Final = Command(
    "certs",
    help="Create and inspect certificates. Keep the generated ca-key.pem off the machines that it signs for.",
    commands=[
        Command(
            "create",
            _create,
            help="Create a CA and certificates for a server, its peers, a proxy and users.",
            flags=[
                Flag("dir", Path, Path("certs"), "Directory for the certificates and keys.", role="output"),
                text("hosts", "Comma-separated host names and addresses of the server.", _HOSTS),
                text("client-cn", "User to create a client certificate for. Can be repeated.", "root", is_list=True),
                number(
                    "days", "Validity of the certificates in days. A new CA lasts 10 years longer.", 365, 1, _MOST_DAYS
                ),
                boolean("force", "Regenerate all files, including the CA."),
            ],
        ),
        Command(
            "show",
            _show,
            "FILE",
            roles=["input"],
            help="Print the certificates in a PEM file, and explain any that etcd accepts but OpenSSL rejects.",
            flags=[text("ca", "CA bundle to check the certificates against.", "", role="input")],
        ),
    ],
)
