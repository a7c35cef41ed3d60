"""The first state of a directory, for a new cluster or for a running one. There is no I/O here."""

from __future__ import annotations

import datetime
import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import yaml

from dualmode.commands.certs.certificates import CA_EXTRA_DAYS, DEFAULT_DAYS, load_pair, make_ca, sign_revocations
from dualmode.commands.certs.hosts import hosts_of, parse_host
from dualmode.commands.certs.renewal import MEMBER_NAMES, check_user
from dualmode.commands.certs.revocations import read_lists
from dualmode.commands.setup import cluster_file, validation
from dualmode.commands.setup.deployment import ADMINISTRATOR, REVOCATIONS, STATE, Deployment, pem
from dualmode.commands.setup.host.manifest import PASSWORDS, TLS
from dualmode.edge.tls.certificates import common_name, read_certificates


def found(hosts: Sequence[str], now: datetime.datetime, **settings: Any) -> Deployment:
    """Return the state of a new cluster, with further `settings` for its cluster.yml. Raises ValueError."""
    ca = make_ca(now, DEFAULT_DAYS + CA_EXTRA_DAYS)
    files = {
        cluster_file.NAME: cluster_file.new_text(hosts, **settings),
        "authorities/00001.pem": ca.certificate_pem + ca.key_pem,
        # A member does not start without its list, and could be given one later only by a restart.
        REVOCATIONS: sign_revocations(ca.certificate.subject, ca.key, (), now),
        STATE: b"{}",
    }
    return Deployment(files, now)


def adopt(old: Mapping[str, bytes], has_lost_key: bool, now: datetime.datetime) -> Deployment:
    """Return the state of a running cluster, from its certificates and a member's options. Raises ValueError.

    `old` has the files by name. With `has_lost_key`, a new CA is begun.
    """
    for name in ("member.yml", "ca.pem"):
        if name not in old:
            raise ValueError(f"--adopt: the directory has no {name}; copy it there from /etc/dualmode on a host")
    options = _options(old["member.yml"])
    if "crl.pem" not in old and any("crl-file" in options[section] for section in cluster_file.SECURITY):
        raise ValueError("--adopt: member.yml names a revocation list; copy it into the directory as crl.pem")
    if "peer.pem" not in old or common_name(old["peer.pem"]) != "peer":
        raise ValueError("--adopt: the directory needs the members' peer.pem, whose common name must be `peer`")
    if has_lost_key:
        authority, signer = b"", make_ca(now, 1)
    elif "ca-key.pem" in old:
        signer = load_pair(old["ca.pem"], old["ca-key.pem"])
        authority = signer.key_pem
    else:
        raise ValueError("--adopt: the directory has no ca-key.pem; copy it there or, if it is lost, pass --new-ca")
    if not (bundle := read_certificates(old["ca.pem"])):
        raise ValueError("--adopt: ca.pem has no PEM certificate")
    applied = json.loads(old.get("applied.json", "{}"))
    lists = read_lists(old["crl.pem"]) if "crl.pem" in old else []
    files = {
        cluster_file.NAME: old.get(cluster_file.NAME) or _cluster_text(options, old),
        "authorities/00001.pem": pem(bundle) + authority,
        REVOCATIONS: pem(lists) or sign_revocations(signer.certificate.subject, signer.key, (), now),
        STATE: json.dumps(
            {"is_adopted": True} | {name: applied[name] for name in ("built_at", "history") if name in applied}
        ).encode(),
    }
    if PASSWORDS in old:
        files[PASSWORDS] = re.sub(rb"(?m)^#.*\n", b"", old[PASSWORDS])
    deployment = Deployment(files, now)
    if cluster_file.NAME not in old:
        _check_options(deployment.settings)
    if deployment.settings.proxies and PASSWORDS not in old:
        raise ValueError(
            f"--adopt: copy {TLS}/{PASSWORDS} from a proxy into the directory, or its clients are locked out"
        )
    deployment.expose_passwords(deployment.passwords if has_lost_key else ())
    _record_certificates(deployment, old, has_lost_key)
    if has_lost_key:
        deployment.begin_new_ca()
    return deployment


def _options(content: bytes) -> dict[str, Any]:
    try:
        options = cluster_file.load_yaml(content)
    except yaml.YAMLError as error:
        raise ValueError(f"--adopt: member.yml: {error}") from None
    needed = ("cluster-hosts", "advertise-client-urls", "initial-advertise-peer-urls")
    if not isinstance(options, dict) or not all(name in options for name in needed):
        raise ValueError(f"--adopt: member.yml must set {', '.join(needed)}, as that of an unattended cluster does")
    if not all(isinstance(options.get(section), dict) for section in cluster_file.SECURITY):
        raise ValueError("--adopt: the cluster must use TLS on both ports; see `dualmode help tls`")
    if len({options[section].get("trusted-ca-file") for section in cluster_file.SECURITY}) != 1:
        raise ValueError("--adopt: both ports must have the same trusted-ca-file")
    return options


def _check_options(settings: cluster_file.ClusterFile) -> None:
    """Raise ValueError for a mistake in `settings`, which come from member.yml."""
    try:
        validation.check(settings)
    except cluster_file.SettingError as error:
        remedy = "Correct that in this copy, and in member.yml on each host"
        raise ValueError(f"--adopt: member.yml: {error.text}. {remedy}") from None


def _cluster_text(options: Mapping[str, Any], old: Mapping[str, bytes]) -> bytes:
    listed = options["cluster-hosts"]
    hosts = [parse_host(str(host).strip()) for host in (listed if isinstance(listed, list) else listed.split(","))]
    client, peer = (urlsplit(str(options[f"{name}-urls"])) for name in ("advertise-client", "initial-advertise-peer"))
    if options.get("cluster-size") != len(hosts) or client.hostname != peer.hostname or peer.hostname not in hosts:
        raise ValueError("--adopt: cluster-hosts must list each member, by the host that is in both of its URLs")
    ports = {
        name: url.port
        for name, url, usual in (("client-port", client, 2379), ("peer-port", peer, 2380))
        if url.port != usual
    }
    usual_options = cluster_file.parse(cluster_file.new_text(hosts, options={}, **ports)).options_of(hosts[0])
    own = {
        name: value
        for name, value in options.items()
        if name not in (*cluster_file.FIXED, *cluster_file.SECURITY, "cluster-forbid-empty")
        and usual_options.get(name) != value
    }
    for section in cluster_file.SECURITY:
        if more := {name: one for name, one in options[section].items() if name not in usual_options[section]}:
            own[section] = more
    names = [host for one in read_certificates(old.get("server.pem", b""))[:1] for host in hosts_of(one)]
    return cluster_file.new_text(hosts, aliases=[one for one in names if one not in hosts], options=own, **ports)


def _record_certificates(deployment: Deployment, old: Mapping[str, bytes], has_lost_key: bool) -> None:
    """Record the earlier certificates, so that they can be revoked and their users get new ones in time."""
    for host in deployment.settings.hosts:  # All hosts may have had the same keys.
        shared = [one for name in ("server", "peer") for one in read_certificates(old.get(f"{name}.pem", b""))[:1]]
        for certificate in shared if cluster_file.NAME not in old else ():
            deployment.store(f"issued/hosts/{host}/adopted", pem([certificate]))
    for name, content in sorted(old.items()):
        if name.startswith("client-") and name.endswith(".pem") and (chain := read_certificates(content)):
            key = b""
            with suppress(KeyError, ValueError):
                key = load_pair(content, old[f"{name[:-4]}-key.pem"]).key_pem
            if name == "client-root.pem" and has_lost_key and key:
                deployment.store(f"issued/{ADMINISTRATOR}", pem(chain) + key)
                continue
            with suppress(ValueError):
                user = common_name(content)
                if (user in MEMBER_NAMES or check_user(user)) and deployment.is_from(0, chain[0]):
                    deployment.store(f"issued/users/{user}", pem(chain) + key)
    if has_lost_key and not deployment.issued(ADMINISTRATOR):
        raise ValueError("--adopt: without the CA's key, the directory needs a host's client-root.pem and its key")
