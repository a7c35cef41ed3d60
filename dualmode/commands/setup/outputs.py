"""The files that are derived from a directory's state: one for each host, and a directory for each user."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes

from dualmode.commands.setup import cluster_file, expected, validation
from dualmode.commands.setup.comparison import LOADED_FILES
from dualmode.commands.setup.deployment import ADMINISTRATOR, REVOCATIONS, Deployment, Stored, passwords_text, pem
from dualmode.commands.setup.expected import Expected, Expiry
from dualmode.commands.setup.host.manifest import (
    BUCKET_VARIABLES,
    INTERIM_CAS,
    MEMBER_OPTIONS,
    PASSWORDS,
    PROXY_OPTIONS,
    TLS,
    VARIABLES,
    Manifest,
)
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
#: The end of a user's client.env. Bash and zsh run it, while systemd and Docker read it as one variable without a use.
_OWN_PLACE: Final = (
    b"# In Bash and zsh, this line makes the paths those of this file's directory.\n"
    b'CLIENT_ENV=${BASH_SOURCE:-$0}; case $CLIENT_ENV in *client.env) CLIENT_ENV=$(realpath -- "$CLIENT_ENV"); '
    b"ETCDCTL_CACERT=${CLIENT_ENV%/*}/ca.pem ETCDCTL_CERT=${CLIENT_ENV%/*}/client.pem "
    b"ETCDCTL_KEY=${CLIENT_ENV%/*}/client-key.pem;; esac\n"
)


def host_contents(deployment: Deployment, host: str) -> dict[str, bytes]:
    """Return the options and the TLS files of a host. A proxy gets neither root's key nor a bucket's."""
    settings = deployment.settings
    if host in settings.proxies:
        revoked_users = deployment.revoked_users
        admitted = {name: one for name, one in deployment.passwords.items() if name not in revoked_users}
        contents = {
            PROXY_OPTIONS.name: settings.options_text(host),
            f"tls/{PASSWORDS}": b"# Written by `dualmode setup`.\n" + passwords_text(admitted),
        }
    else:
        contents = {
            MEMBER_OPTIONS.name: settings.options_text(host),
            VARIABLES.name: cluster_file.variables_text(
                settings.client_variables(f"{TLS}/", "client-root") | settings.backup
            ),
            cluster_file.NAME: deployment.files[cluster_file.NAME],
        }
        contents |= {BUCKET_VARIABLES.name: settings.bucket_variables} if settings.bucket_variables else {}
    contents |= {"tls/ca.pem": pem(deployment.trusted), "tls/crl.pem": deployment.files[REVOCATIONS]}
    if deployment.is_dropping_ca:
        contents |= {INTERIM_CAS: contents["tls/ca.pem"], "tls/ca.pem": pem(deployment.bundle([deployment.newest]))}
    for name, stored in deployment.host_certificates(host).items():
        contents |= _pair_files(deployment, f"tls/{name}", stored)
    return contents


def derive(
    deployment: Deployment, wheels: Wheels, sources: Mapping[str, bytes], leaving: Mapping[str, str]
) -> dict[str, bytes]:
    """Issue the certificates that are missing or due, and return the derived files.

    `sources` are the modules of `host/` by file name. `leaving` has the hosts that this command removes, by the
    names of their files.
    """
    newest = deployment.authorities[-1].pair
    assert newest is not None
    files = {"ca.pem": pem(deployment.trusted), "ca-key.pem": newest.key_pem}
    for user in deployment.users:
        # Only the administrator's own files stay where they are written.
        prefix = f"{deployment.state.place}/users/root/" if user == "root" else ""
        variables = deployment.settings.client_variables(prefix, "client", user in deployment.passwords)
        files[f"users/{user}/ca.pem"] = files["ca.pem"]
        files |= _pair_files(deployment, f"users/{user}/client", deployment.user_certificate(user))
        files[f"users/{user}/client.env"] = cluster_file.variables_text(variables) + _OWN_PLACE
        if user in deployment.passwords:
            files[f"users/{user}/password"] = deployment.passwords[user].encode()
    deployment.administrator()
    files |= _host_files(deployment, wheels, sources, leaving)
    return files | {f"users/root/{expected.NAME}": summarize(deployment, wheels).to_json()}


def summarize(deployment: Deployment, wheels: Wheels) -> Expected:
    """Return what the hosts report once they have applied their files."""
    settings, state = deployment.settings, deployment.state
    deployment.administrator()
    contents = {host: host_contents(deployment, host) for host in settings.machines}
    own = {one.serial_number for owner in ("hosts", ADMINISTRATOR) for one in deployment.issued(owner)}
    revoked_users = deployment.revoked_users
    return Expected(
        state.built_at,
        wheels.digest,
        wheels.reports_proxies,
        settings.client_port,
        settings.hosts,
        settings.proxies,
        settings.backup_hosts,
        files={
            host: {name: hashlib.sha256(files[name]).hexdigest() for name in LOADED_FILES if name in files}
            for host, files in contents.items()
        },
        backup_settings={host: _backup_settings(deployment, host, files) for host, files in contents.items()},
        users={name: deployment.user_certificate(name).certificate.serial_number for name in deployment.users},
        other_serials=sorted(own | {serial for _, serial in deployment.revoked}),
        expiries=list(_expiries(deployment)),
        is_adopted=state.is_adopted,
        exposed_passwords={
            name: f"run `dualmode setup revoke {name}`"
            if name in revoked_users
            else f"run `dualmode setup user {name}`" + ", and apply the proxies' files" * (name in deployment.passwords)
            for name in state.exposed_passwords
        },
        ended_passwords=state.ended_passwords,
        next_step=deployment.next_step,
    )


def _backup_settings(deployment: Deployment, host: str, contents: Mapping[str, bytes]) -> str:
    if host in deployment.settings.proxies:
        return ""
    return hashlib.sha256(
        repr((contents[VARIABLES.name], host in deployment.settings.backup_hosts)).encode()
    ).hexdigest()


def _expiries(deployment: Deployment) -> Iterator[Expiry]:
    def expiry(certificate: x509.Certificate, subject: str, remedy: str = "run `dualmode setup build`") -> Expiry:
        begins_at, ends_at = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
        return Expiry(ends_at, ends_at - begins_at, subject, remedy)

    for host in deployment.settings.machines:
        for one in deployment.host_certificates(host).values():
            yield expiry(one.certificate, f"the certificate of {host}")
    for name in deployment.users:
        yield expiry(deployment.user_certificate(name).certificate, f"the certificate in users/{name}")
    for ca in deployment.authorities[deployment.hosts_issuer :]:
        yield expiry((ca.pair or ca).certificate, "the CA", "replace it with `dualmode setup new-ca`")


def _host_files(
    deployment: Deployment, wheels: Wheels, sources: Mapping[str, bytes], leaving: Mapping[str, str]
) -> dict[str, bytes]:
    settings, state = deployment.settings, deployment.state
    contents = {host: host_contents(deployment, host) for host in settings.machines}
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
        program=wheels.digest,
        release=wheels.release,
        oldest_peer=wheels.oldest_peer,
        enables_auth=not state.is_adopted,
    )
    program = {"__main__.py": _MAIN} | {f"{package}/__init__.py": b"" for package in _PACKAGES}
    program |= {f"{_PACKAGES[-1]}/host/{name}": source for name, source in sources.items()}
    payload = {f"units/{name}": unit for name, unit in wheels.units.items()}
    payload |= {f"wheels/{name}": wheel for name, wheel in wheels.files.items()}

    def host_file(host: str) -> bytes:
        own = _own_manifest(deployment, replace(manifest, host=host), contents.get(host, {}))
        return archive(
            program | {"manifest.json": own.to_json()} | (contents[host] | payload if host in contents else {})
        )

    # A host that cluster.yml writes in capitals has its file under both names.
    names = {name: host for host, spelling in settings.spellings.items() for name in (host, spelling)}
    return {f"hosts/{name}.pyz": host_file(host) for name, host in (names | dict(leaving)).items()}


def _own_manifest(deployment: Deployment, manifest: Manifest, contents: Mapping[str, bytes]) -> Manifest:
    settings, host = deployment.settings, manifest.host
    is_proxy = host in settings.proxies
    written_paths, read_paths = validation.paths(settings, host)
    directories = [str(settings.options[name]) for name in ("data-dir", "wal-dir") if settings.options.get(name)]
    return replace(
        manifest,
        is_proxy=is_proxy,
        awaited_key_id="" if is_proxy else _awaited_key_id(deployment),
        directories=[] if is_proxy else directories,
        has_backup_job=host in settings.backup_hosts,
        backup_settings=_backup_settings(deployment, host, contents) if contents else "",
        written_paths=written_paths,
        read_paths=read_paths,
    )


def _awaited_key_id(deployment: Deployment) -> str:
    """Return the new CA's key identifier if members must wait for their clients before they drop the old CA.

    That is so for proxies, and if an application of root could not yet be told from a host.
    """
    has_old_key = deployment.authorities[deployment.state.first_trusted].pair
    if not deployment.is_dropping_ca or (has_old_key and not deployment.settings.proxies):
        return ""
    extensions = deployment.authorities[-1].certificate.extensions
    return extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest.hex()


def _pair_files(deployment: Deployment, name: str, stored: Stored) -> dict[str, bytes]:
    assert stored.pair is not None
    return {f"{name}.pem": pem(deployment.presented(stored)), f"{name}-key.pem": stored.pair.key_pem}
