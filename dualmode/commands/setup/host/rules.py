"""The decisions of a host: whether a file may be applied, and when the member may stop. There is no I/O here."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from dualmode.commands.setup.host.manifest import MEMBER_OPTIONS, Manifest
from dualmode.commands.setup.host.members import Response

USE_NEWEST: Final = "Use the newest file from `dualmode setup build`"
OTHER_CLUSTER: Final = (
    "this file is for another cluster, because it knows none of this machine's CAs. To take charge of this machine's "
    "cluster from a new directory, use `dualmode setup init --adopt`"
)
_TLS_SECTIONS: Final = ("client-transport-security", "peer-transport-security")


@dataclass(frozen=True)
class Wait:
    """What a host is waiting for."""

    reason: str
    #: Whether it takes another host's file. That may be the next step of the same script, which must not be blocked.
    needs_other_file: bool = False


@dataclass(frozen=True)
class Member:
    """An entry of the member list."""

    host: str
    id: str = ""
    is_voter: bool = True


@dataclass(frozen=True)
class Survey:
    """The cluster as one host sees it."""

    #: Empty if no member is ready.
    members: Sequence[Member]
    #: By host, the response of /readyz, or the failure of a new connection to the peer port.
    health: Mapping[str, Response]

    @property
    def voters(self) -> list[str]:
        return [one.host for one in self.members if one.is_voter]

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1

    def is_ready(self, host: str) -> bool:
        """Return whether a host's member serves clients, and would accept a restarted peer."""
        return host in self.health and self.health[host].is_ok

    def wait_for(self, host: str) -> Wait:
        """Return the wait for a host that is not ready."""
        response = self.health.get(host, Response(0, "it has just joined"))
        return Wait(f"{host} to be ready ({response.summary})", response.is_refused)


def check_host(file: Manifest, applied: Manifest | None) -> None:
    """Raise ValueError for the file of another host."""
    if applied and applied.host != file.host and not applied.is_leaving:
        raise ValueError(
            f"this file is for {file.host}, but this machine is {applied.host}; delete it, and use {applied.host}.pyz"
        )


def check_file(file: Manifest, applied: Manifest | None, trusted: Collection[str]) -> None:
    """Raise ValueError for the file of another host or cluster, or an outdated one. The host trusts those CAs now."""
    check_host(file, applied)
    # `applied` lists every CA that the cluster has had, so it recognises a file from before a new CA.
    known = {*trusted, *(applied.authorities if applied else ())}
    if trusted and known.isdisjoint(file.authorities):
        raise ValueError(OTHER_CLUSTER)
    if (applied and file.built_at < applied.built_at) or not set(trusted) <= set(file.authorities):
        raise ValueError(f"this file is older than what this machine has applied. {USE_NEWEST}")


def check_ports(file: Manifest, applied: Manifest | None) -> None:
    """Raise ValueError if the file changes a port, on which the other hosts would wait for this one in vain."""
    if not applied or applied.is_leaving:
        return
    if (applied.client_port, applied.peer_port) != (file.client_port, file.peer_port):
        raise ValueError(
            f"the ports cannot change; keep client-port {applied.client_port} and peer-port {applied.peer_port}"
        )


def check_history(file: Manifest, applied: Manifest | None) -> None:
    """Raise ValueError if the file was built in a copy of the directory that lacks the last job applied here."""
    if applied and not set(applied.history[-1:]) <= set(file.history):
        raise ValueError(
            "this file comes from an older copy of the directory, and could undo later jobs. Use the current one. If "
            "that is lost, compare the copy's cluster.yml with /etc/dualmode/cluster.yml and its release with "
            "`dualmode version`, build, and pass --from-older-copy. Then run `dualmode setup new-ca`, because the "
            "copy cannot revoke certificates that were issued after it"
        )


def check_revocations(file: Manifest, in_force: Mapping[str, Collection[int]]) -> None:
    """Raise ValueError if the file lacks a revocation that is in force on one of the hosts."""
    for host, serials in in_force.items():
        if lost := set(serials) - set(file.revoked_serials):
            raise ValueError(
                f"this file would accept certificates that {host} has revoked, such as serial number {min(lost):x}. "
                f"{USE_NEWEST}. If it is that, first append that host's revocation list to the directory's crl.pem"
            )


def check_release(file: Manifest, running: Mapping[str, tuple[str, str]]) -> None:
    """Raise ValueError if the file skips a release. `running` has each member's release and its oldest peer."""
    for host, (release, oldest_peer) in running.items():
        if version(release) < version(file.oldest_peer) or version(file.release) < version(oldest_peer):
            raise ValueError(
                f"{host} runs dualmode {release}, which cannot be a peer of {file.release}. Change by one release at "
                "a time, on all hosts, or stop all members first"
            )


def can_open_data(release: str, file: Manifest) -> bool:
    """Return whether `release`, if it is known, opens data on which the file's release has run.

    Every release opens the data of earlier ones, and can be rolled back as far as its oldest peer.
    """
    return bool(release) and version(release) >= version(file.oldest_peer)


def is_stuck(status: str, report: Response, health: Response) -> bool:
    """Return whether a member that is not ready, in a cluster with a quorum, is not on its way there either.

    `status` is from systemd, and empty until the program has loaded. `report` is from the member's peer port, and
    `health` from its client port. Opening a large store can take long, and so can catching up with a leader.
    """
    if not status or report.status == 503 or report.is_timed_out:
        return False
    return not (report.json().get("hasLeader") and (health.status or health.is_timed_out))


def reason_in(journal: str) -> str:
    """Return the last errors in a unit's log. A configuration error or a traceback is plain text."""
    errors = []
    for line in journal.splitlines():
        text = line.strip()
        with suppress(ValueError, LookupError, TypeError):
            entry = json.loads(line)
            is_error = entry["level"] not in ("debug", "info", "warn")
            text = ": ".join(str(entry[key]) for key in ("msg", "error") if key in entry) * is_error
        errors += [text[:500]] * bool(text)
    return " ".join(dict.fromkeys(errors[-3:])) or "`journalctl -u dualmode` has no error"


def version(release: str) -> list[int]:
    """Return the numbers by which releases are compared."""
    return [int(number) for number in re.findall(r"\d+", release)[:3]]


def check_options(
    installed: Mapping[str, Any],
    wanted: Mapping[str, Any],
    is_edited: bool,
    is_moved: bool,
    file: Path = MEMBER_OPTIONS,
) -> None:
    """Raise ValueError if replacing the options `file` would lose an edit or the data.

    `is_moved` is whether the member is stopped and its data is where `wanted` expects it.
    """
    for name in ("data-dir", "wal-dir"):
        if installed and installed.get(name) != wanted.get(name) and not is_moved:
            raise ValueError(
                f"{name} differs from this machine's member.yml, so the member would start without its data. Keep "
                "the value, or stop the member and move its data first"
            )
    lost = [name for name, value in _settings(installed).items() if _settings(wanted).get(name) != value]
    if is_edited and lost:
        raise ValueError(
            f"{file} was edited by hand, and would lose its {', '.join(lost)}. Put the same values "
            "into cluster.yml and run `dualmode setup build`, or remove them on this machine"
        )


def _settings(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options as one level, without those that `setup` provides in its own way."""
    own = (*_TLS_SECTIONS, "cluster-forbid-empty", "name")
    flat = {
        name: str(one).lower() if name.endswith("-urls") else one for name, one in options.items() if name not in own
    }
    if isinstance(hosts := flat.get("cluster-hosts"), str | list):
        flat["cluster-hosts"] = sorted(re.findall(r"[^\s,'\[\]]+", str(hosts).lower()))
    for section in _TLS_SECTIONS:
        flat |= {f"{section}.{name}": one for name, one in (options.get(section) or {}).items() if name[-5:] != "-file"}
    return flat


def hosts_cut_off(file: Manifest, voters: Sequence[str], reached: Mapping[str, Response]) -> list[str]:
    """Return the running hosts whose certificates the file revokes. Raises ValueError if it would cost the quorum.

    `reached` has, for each host that accepts the installed files, the result of a connection with the new ones.
    """
    cut_off = [host for host, one in reached.items() if one.serial in file.revoked_serials or host in file.removed]
    for host, response in reached.items():
        if response.is_refused and host not in cut_off:
            raise ValueError(
                f"with the new certificates, this {file.role} and {host} would refuse each other ({response.summary}). "
                "Compare the clocks, and check with `dualmode setup status` that the previous job has finished"
            )
    kept = [host for host in voters if host == file.host or (host in reached and host not in cut_off)]
    if set(cut_off) & set(voters) and len(kept) <= len(voters) // 2:
        raise ValueError(
            f"this file shuts out {', '.join(cut_off)}, without which there is no quorum. First start the hosts that "
            f"are down, or apply the file of {cut_off[0]}. To accept an outage, stop this member and repeat"
        )
    return cut_off


def wait_before_restart(file: Manifest, survey: Survey) -> Wait | None:
    """Return why the running member may not restart now, in a cluster in which some member is ready."""
    others = [one.host for one in survey.members if one.host != file.host]
    unready = [host for host in others if not survey.is_ready(host)]
    if unready and survey.is_ready(file.host):
        return survey.wait_for(unready[0])
    if file.host not in survey.voters or sum(map(survey.is_ready, set(survey.voters) - {file.host})) >= survey.quorum:
        return None
    if unready:
        return survey.wait_for(unready[0])
    return Wait(f"{', '.join(host for host in file.hosts if host not in survey.voters)} to join", needs_other_file=True)


def wait_before_dropping_ca(
    file: Manifest, peers: Mapping[str, Response], reports: Mapping[str, Response]
) -> Wait | None:
    """Return why the old CA is still needed. The members' responses are from connections that trust only the new one.

    `setup new-ca --finish` has checked the users. This evidence for root is wrong for a client that is not connected.
    """
    if behind := [host for host, response in peers.items() if not response.is_ok]:
        return Wait(f"{', '.join(behind)} to present a certificate from the new CA", needs_other_file=True)
    for host, response in reports.items():
        if not response.is_ok:
            return Wait(f"{host} to list its clients ({response.summary})", needs_other_file=True)
        connected = [b64decode(one["certificate"]) for one in response.json()["clients"] if one["is_connected"]]
        if not all(bytes.fromhex(file.awaited_key_id) in certificate for certificate in connected):
            return Wait(
                f"a client of {host} to restart with a new certificate: a proxy, or one of root", needs_other_file=True
            )
    return None


def wait_before_leaving(file: Manifest, survey: Survey) -> Wait | None:
    """Return why a removed host's member may not stop now.

    Only hosts that stay count, because other removed ones may stop at the same moment. A host that refuses this one has
    applied its own file, and has checked then that a quorum remains.
    """
    if file.host not in survey.voters:
        return None
    staying = [host for host in survey.voters if host not in file.removed]
    down = [host for host in staying if not (survey.is_ready(host) or survey.health.get(host, Response(0)).is_refused)]
    if len(staying) - len(down) >= survey.quorum:
        return None
    return survey.wait_for(down[0]) if down else Wait("the new hosts to join", needs_other_file=True)
