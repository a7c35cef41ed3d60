"""The files that are derived from a directory's state: one for each host, and a directory for each user."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes

from dualmode.commands.setup import cluster_file
from dualmode.commands.setup.deployment import REVOCATIONS, Deployment, Stored, pem
from dualmode.commands.setup.host.manifest import INTERIM_CAS, TLS, Manifest
from dualmode.commands.setup.host.program import archive
from dualmode.commands.setup.wheels import Wheels

_MAIN: Final = b"""\
import sys

if sys.version_info < (3, 11):
    sys.exit("Error: run this file with the Python that its wheels were built for, which is Python 3.11 or later")

from dualmode.commands.setup.host.program import main

raise SystemExit(main())
"""
_PACKAGES: Final = ("dualmode", "dualmode/commands", "dualmode/commands/setup")


def host_contents(deployment: Deployment, host: str) -> dict[str, bytes]:
    """Return the options and the TLS files of a host's member."""
    settings = deployment.settings
    contents = {
        "member.yml": settings.member_text(host),
        "client.env": cluster_file.variables_text(
            settings.client_variables(f"{TLS}/", "client-root") | settings.backup
        ),
        cluster_file.NAME: deployment.files[cluster_file.NAME],
        "tls/ca.pem": pem(deployment.trusted),
        "tls/crl.pem": deployment.files[REVOCATIONS],
    }
    if deployment.is_dropping_ca:
        contents |= {INTERIM_CAS: contents["tls/ca.pem"], "tls/ca.pem": pem(deployment.bundle([deployment.newest]))}
    for name, stored in deployment.host_certificates(host).items():
        contents |= _pair_files(deployment, f"tls/{name}", stored)
    return contents


def derive(deployment: Deployment, wheels: Wheels, sources: Mapping[str, bytes], place: str) -> dict[str, bytes]:
    """Issue the certificates that are missing or due, and return the derived files.

    `sources` are the modules of `host/` by file name, and `place` is the absolute path of the directory.
    """
    newest = deployment.authorities[-1].pair
    assert newest is not None
    files = {"ca.pem": pem(deployment.trusted), "ca-key.pem": newest.key_pem}
    for user in deployment.users:
        # Only the administrator's own files stay where they are written.
        variables = deployment.settings.client_variables(f"{place}/users/root/" if user == "root" else "", "client")
        files[f"users/{user}/ca.pem"] = files["ca.pem"]
        files |= _pair_files(deployment, f"users/{user}/client", deployment.user_certificate(user))
        files[f"users/{user}/client.env"] = cluster_file.variables_text(variables)
    deployment.administrator()
    return files | _host_files(deployment, wheels, sources)


def _host_files(deployment: Deployment, wheels: Wheels, sources: Mapping[str, bytes]) -> dict[str, bytes]:
    settings, state = deployment.settings, deployment.state
    contents = {host: host_contents(deployment, host) for host in settings.hosts}
    digest = hashlib.sha256(repr((contents, wheels.digest, state.removed)).encode()).hexdigest()
    if digest != state.digest:
        state.digest, state.built_at = digest, max(int(deployment.now.timestamp()), state.built_at + 1)
        state.history.append(f"{state.built_at}-{digest[:8]}")
    deployment.save_state()
    every_ca = deployment.bundle(range(deployment.newest + 1))
    manifest = Manifest(
        "",
        settings.hosts,
        state.removed,
        settings.client_port,
        settings.peer_port,
        state.built_at,
        history=state.history,
        authorities=[ca.fingerprint(hashes.SHA256()).hex() for ca in every_ca],
        revoked_serials=sorted(serial for _, serial in deployment.revoked),
        awaited_key_id=_awaited_key_id(deployment),
        program=wheels.digest,
        release=wheels.release,
        oldest_peer=wheels.oldest_peer,
        directories=[str(settings.options[name]) for name in ("data-dir", "wal-dir") if settings.options.get(name)],
        enables_auth=not state.is_adopted,
    )
    program = {"__main__.py": _MAIN} | {f"{package}/__init__.py": b"" for package in _PACKAGES}
    program |= {f"{_PACKAGES[-1]}/host/{name}": source for name, source in sources.items()}
    payload = {f"units/{name}": unit for name, unit in wheels.units.items()}
    payload |= {f"wheels/{name}": wheel for name, wheel in wheels.files.items()}
    return {
        f"hosts/{host}.pyz": archive(
            program
            | {"manifest.json": replace(manifest, host=host).to_json()}
            | (contents[host] | payload if host in contents else {})
        )
        for host in (*settings.hosts, *state.removed)
    }


def _awaited_key_id(deployment: Deployment) -> str:
    """Return the new CA's key identifier if an application of root could not yet be told from a host."""
    if not deployment.is_dropping_ca or deployment.authorities[deployment.state.first_trusted].pair:
        return ""
    extensions = deployment.authorities[-1].certificate.extensions
    return extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest.hex()


def _pair_files(deployment: Deployment, name: str, stored: Stored) -> dict[str, bytes]:
    assert stored.pair is not None
    return {f"{name}.pem": pem(deployment.presented(stored)), f"{name}-key.pem": stored.pair.key_pem}
