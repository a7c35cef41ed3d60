"""The state of the administrator's directory, and the changes that each job makes to it. There is no I/O here."""

from __future__ import annotations

import datetime
import json
import secrets
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import PurePosixPath
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from dualmode.commands.certs import certificates
from dualmode.commands.certs.certificates import CA_EXTRA_DAYS, CLIENT, SERVER, Pair, is_issued_by, load_pair
from dualmode.commands.certs.hosts import hosts_of
from dualmode.commands.certs.renewal import MEMBER_NAMES, identity, reason_to_replace
from dualmode.commands.certs.revocations import read_lists, with_revoked
from dualmode.commands.setup import cluster_file
from dualmode.commands.setup.host.manifest import PASSWORDS
from dualmode.edge.tls.certificates import read_certificates
from dualmode.edge.tls.revocation import normalized_name

STATE: Final = "state.json"
REVOCATIONS: Final = "crl.pem"
#: The owner of the certificate with which `setup` itself connects.
ADMINISTRATOR: Final = "setup"
#: The common name of each of a host's certificates. With a name, a proxy's would make its callers that user.
HOST_NAMES: Final = {"server": "server", "peer": "peer", "client-root": "root"}
PROXY_NAMES: Final = {"server": "server", "client": ""}


def pem(chain: Iterable[x509.Certificate | x509.CertificateRevocationList]) -> bytes:
    """Return certificates or revocation lists as PEM."""
    return b"".join(one.public_bytes(Encoding.PEM) for one in chain)


def passwords_text(passwords: Mapping[str, str]) -> bytes:
    """Return a file with one line of NAME:PASSWORD for each user."""
    return "".join(f"{name}:{password}\n" for name, password in sorted(passwords.items())).encode()


class Stored:
    """A file in `authorities/` or `issued/`, which has certificates and, unless it is lost or elsewhere, one key."""

    def __init__(self, content: bytes) -> None:
        self.chain = read_certificates(content)
        if not self.chain:
            raise ValueError("there is no PEM certificate")
        self.certificate = self.chain[0]
        self.pair: Pair | None = load_pair(content, content) if b"PRIVATE KEY" in content else None


@dataclass
class State:
    """The file `state.json`. CAs are numbered from 0, in the order of their files."""

    #: The oldest CA that is still trusted.
    first_trusted: int = 0
    #: The CA that issues the hosts' certificates, unless it has cross-signed its successor.
    hosts_issuer: int = 0
    #: The hosts for which files were last built, and the former ones.
    hosts: list[str] = field(default_factory=list)
    proxies: list[str] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    #: The users whose passwords a revoked user or proxy may know, including any that `setup` has not set.
    exposed_passwords: list[str] = field(default_factory=list)
    #: By user, the passwords that have been ended or replaced. A restore of the users can bring them back.
    ended_passwords: dict[str, list[str]] = field(default_factory=dict)
    #: Where the directory was first built. A copy keeps this, so that it is no different from the original.
    place: str = ""
    #: An adopted cluster keeps authentication as it is, and its first CA may have issued unknown certificates.
    is_adopted: bool = False
    #: A digest of the hosts' files, and when it last changed.
    digest: str = ""
    built_at: int = 0
    #: A name for each state that the hosts' files have had.
    history: list[str] = field(default_factory=list)
    #: The serial numbers that the revocation list had after the last job.
    revoked_serials: list[int] = field(default_factory=list)


class Deployment:
    """The directory's files, by their relative paths. The methods change `files`, and raise ValueError."""

    def __init__(self, files: dict[str, bytes], now: datetime.datetime) -> None:
        self.files, self.now = files, now
        self.settings = cluster_file.parse(files[cluster_file.NAME])
        #: For each directory, the files at any depth below it.
        self._stored: defaultdict[str, dict[str, Stored]] = defaultdict(dict)
        #: The names of the users with a certificate, by their lowercase form.
        self._spellings: defaultdict[str, set[str]] = defaultdict(set)
        name = STATE
        try:
            self.state = State(**json.loads(files[name]))
            lists = read_lists(files[name := REVOCATIONS])
            for name in sorted(files):
                if name.startswith(("authorities/", "issued/", "revoked/")):
                    self._read(name)
            lines = files.get(name := PASSWORDS, b"").decode("utf-8-sig").split()
            #: The passwords that the cluster has from `setup`, by user.
            self.passwords = dict(line.split(":", 1) for line in lines)
            name = "a file in authorities/"
            self.authorities[self.state.hosts_issuer]
        except (LookupError, TypeError, ValueError) as error:
            raise ValueError(
                f"{name} in the directory is missing or damaged; restore it, or use `dualmode setup init --adopt`"
            ) from error
        self.revoked = {(normalized_name(one.issuer), entry.serial_number) for one in lists for entry in one}

    def _read(self, name: str) -> Stored:
        stored, path = Stored(self.files[name]), PurePosixPath(name)
        for directory in path.parents:
            self._stored[str(directory)][name] = stored
        if name.startswith("issued/users/"):
            self._spellings[path.parts[2].lower()].add(path.parts[2])
        return stored

    def _under(self, directory: str) -> list[Stored]:
        return list(self._stored[directory].values())

    def store(self, directory: str, content: bytes) -> Stored:
        """Add a file after the others in `directory`."""
        numbers = [int(name[-9:-4]) for name in self._stored[directory]]
        name = f"{directory}/{max(numbers, default=0) + 1:05}.pem"
        self.files[name] = content
        return self._read(name)

    def save_state(self) -> None:
        """Update `state.json`."""
        self.state.revoked_serials = sorted({serial for _, serial in self.revoked})
        self.files[STATE] = json.dumps(asdict(self.state), indent=1).encode()

    @property
    def authorities(self) -> list[Stored]:
        return self._under("authorities")

    @property
    def newest(self) -> int:
        """The number of the newest CA, which issues the users' certificates."""
        return len(self.authorities) - 1

    @property
    def is_replacing_ca(self) -> bool:
        return self.state.first_trusted < self.newest

    @property
    def is_dropping_ca(self) -> bool:
        """Whether the hosts' files replace their certificates, and then drop the old CA without a further file."""
        return self.is_replacing_ca and self.state.hosts_issuer == self.newest

    @property
    def hosts_issuer(self) -> int:
        return self.newest if self._cross_signed(self.newest) else self.state.hosts_issuer

    def _cross_signed(self, number: int) -> list[x509.Certificate]:
        """Return the copy of a CA that its predecessor has signed. The first file is an adopted bundle instead."""
        return self.authorities[number].chain[1:] if number else []

    def bundle(self, numbers: Iterable[int]) -> list[x509.Certificate]:
        """Return the certificates by which the CAs with these numbers are trusted."""
        return [ca for number in numbers for ca in self.authorities[number].chain[: 1 if number else None]]

    @property
    def trusted(self) -> list[x509.Certificate]:
        return self.bundle(range(self.state.first_trusted, self.newest + 1))

    def presented(self, stored: Stored) -> list[x509.Certificate]:
        """Return the chain that a certificate's owner sends. Some clients follow a cross-signed CA to a dropped one."""
        dropped = [one for number in range(self.state.first_trusted + 1) for one in self._cross_signed(number)]
        return [one for one in stored.chain if one not in dropped]

    def is_revoked(self, certificate: x509.Certificate) -> bool:
        """Return whether the revocation list has a certificate."""
        return identity(certificate) in self.revoked

    def is_from(self, number: int, certificate: x509.Certificate) -> bool:
        """Return whether the CA with this number has issued a certificate."""
        return any(is_issued_by(ca, certificate) for ca in self.bundle([number]))

    def issued(self, owner: str) -> list[x509.Certificate]:
        """Return all certificates of an owner such as `hosts/m1`, `users/anna` or `hosts`."""
        return [one.certificate for one in self._under(f"issued/{owner}")]

    def owners(self, kind: str, with_revoked: bool = False) -> list[str]:
        """Return the `hosts` or the `users` that have a certificate that is not revoked."""
        names = sorted({name.split("/")[2] for name in self._stored[f"issued/{kind}"]})
        return [one for one in names if with_revoked or not all(map(self.is_revoked, self.issued(f"{kind}/{one}")))]

    @property
    def users(self) -> list[str]:
        """The users that get files."""
        return sorted({"root", *self.owners("users")} - set(MEMBER_NAMES))

    @property
    def revoked_users(self) -> set[str]:
        return set(self.owners("users", with_revoked=True)) - set(self.users)

    def new_password(self, name: str) -> str:
        """Return a user's password, after creating one if it has none that is still secret."""
        if name not in self.passwords or name in self.state.exposed_passwords:
            self.set_password(name, secrets.token_hex(24))
        return self.passwords[name]

    def set_password(self, name: str, password: str) -> None:
        """Record a user's password, or with "" that it has none that anybody knows."""
        if name in self.passwords:
            self.state.ended_passwords.setdefault(name, []).append(self.passwords[name])
        self.passwords = {user: one for user, one in (self.passwords | {name: password}).items() if one}
        self.files[PASSWORDS] = passwords_text(self.passwords)
        self.state.exposed_passwords = [one for one in self.state.exposed_passwords if one != name]

    def expose_passwords(self, names: Iterable[str]) -> None:
        """Record that these users' passwords, if they have any, must be replaced."""
        self.state.exposed_passwords = sorted({*self.state.exposed_passwords, *names})

    @property
    def next_step(self) -> str:
        """What an unfinished new CA needs next, or ""."""
        if not self.is_replacing_ca:
            return ""
        users = (
            "" if self.state.hosts_issuer == self.newest else "restart the applications with their new directories, "
        )
        return f"A new CA is unfinished. Apply the hosts' files, {users}and then run `dualmode setup new-ca --finish`."

    def _current(self, owner: str, issuer: int, name: str, hosts: Sequence[str], renew: bool) -> Stored | None:
        """Return an owner's newest certificate, after issuing one if needed. Return None if the CA's key is lost."""
        if (authority := self.authorities[issuer].pair) is None:
            return None
        for newest in self._under(f"issued/{owner}")[-1:]:
            reason = reason_to_replace(newest.certificate, hosts, self.bundle([issuer]), self.revoked, self.now)
            if newest.pair and not (renew or reason or set(hosts_of(newest.certificate)) - set(hosts)):
                return newest
        ca = authority.certificate
        if ca.not_valid_after_utc < self.now:
            raise ValueError(f"the CA expired on {ca.not_valid_after_utc:%F}; run `dualmode setup new-ca`")
        if ca.not_valid_before_utc > self.now:
            raise ValueError(
                f"the CA is not valid before {ca.not_valid_before_utc:%F %R} UTC. If this machine's clock is right, "
                "wait until then or, if no host has been set up yet, run `dualmode setup init` with another --dir"
            )
        days = self.settings.certificate_days
        pair = certificates.issue(authority, name, hosts, SERVER if hosts else CLIENT, self.now, days)
        intermediates = [ca] if ca.subject != ca.issuer else self._cross_signed(issuer) * self.is_replacing_ca
        return self.store(f"issued/{owner}", pem([pair.certificate, *intermediates]) + pair.key_pem)

    def host_certificates(self, host: str, renew: bool = False) -> dict[str, Stored]:
        """Return a host's current certificates by the names of their files, or none if the CA's key is lost."""
        hosts = {"server": list(dict.fromkeys([host, *self.settings.aliases])), "peer": [host]}
        found = {
            file: self._current(f"hosts/{host}/{file}", self.hosts_issuer, name, hosts.get(file, ()), renew)
            for file, name in (PROXY_NAMES if host in self.settings.proxies else HOST_NAMES).items()
        }
        return {file: one for file, one in found.items() if one}

    def user_certificate(self, name: str, renew: bool = False) -> Stored:
        """Return a user's current certificate."""
        if clash := self._spellings[name.lower()] - {name}:
            raise ValueError(f"there is a user {min(clash)}, and some file systems cannot tell {name} from it")
        found = self._current(f"users/{name}", self.newest, name, (), renew)
        assert found is not None, "a CA without a key always has a successor"
        return found

    def administrator(self) -> Stored:
        """Return a certificate for root that all members accept, whichever step of a new CA they have reached."""
        for issuer in (self.state.hosts_issuer, self.hosts_issuer):
            if found := self._current(ADMINISTRATOR, issuer, "root", (), renew=False):
                return found
        return self._under(f"issued/{ADMINISTRATOR}")[-1]

    def revoke(self, revoked: Iterable[x509.Certificate]) -> int:
        """Add certificates to the revocation list, and return how many were not in it."""
        added = {one for one in revoked if not self.is_revoked(one)}
        if added:
            pairs = [one.pair for one in self.authorities if one.pair]
            self.files[REVOCATIONS] = with_revoked(self.files[REVOCATIONS], added, pairs, self.now)
            self.revoked.update(map(identity, added))
            # A merge of two copies keeps only one list, but the files of both.
            self.files |= {f"revoked/{one.fingerprint(SHA256()).hex()}.pem": pem([one]) for one in added}
        return len(added)

    def complete_revocations(self) -> list[str]:
        """Revoke all certificates of each user of which a list from elsewhere has revoked one. Return those users.

        An older copy of the directory may have renewed such a user's certificate before it was given that list. It also
        has the passwords that a revoked user or proxy knows, so those are exposed.
        """
        self.revoke(one.certificate for one in self._under("revoked"))
        known, completed = set(self.state.revoked_serials), []
        for name in sorted(set(self.owners("users")) - {"root"}):
            issued = self.issued(f"users/{name}")
            if any(self.is_revoked(one) and one.serial_number not in known for one in issued):
                self.revoke(issued)
                completed.append(name)
        self.expose_passwords(self.revoked_users & self.passwords.keys())
        of_proxies = (one for proxy in self.state.proxies for one in self.issued(f"hosts/{proxy}/client"))
        if any(self.is_revoked(one) and one.serial_number not in known for one in of_proxies):
            self.expose_passwords(self.passwords)
        return completed

    def update_hosts(self, remove: Sequence[str]) -> None:
        """Revoke the hosts in `remove`. Refuse a cluster.yml that has lost another host, as by a typing error."""
        settings, state = self.settings, self.state
        hosts, present = settings.machines, [*state.hosts, *state.proxies]
        if moved := {*settings.hosts} & {*state.proxies} | {*settings.proxies} & {*state.hosts}:
            raise ValueError(
                f"{min(moved)} cannot change between `hosts` and `proxies`; remove it first, and add it later"
            )
        for host in remove:
            if host in hosts or host not in (*present, *self.state.removed):
                raise ValueError(f"to remove {host}, it must be a host that you have deleted from cluster.yml")
        if dropped := [host for host in present if host not in (*hosts, *remove)]:
            raise ValueError(
                f"cluster.yml no longer lists {', '.join(dropped)}. List it again, or, to remove it from the cluster, "
                f"run `dualmode setup build --remove {','.join(dropped)}`"
            )
        if remove and not self.authorities[self.hosts_issuer].pair:
            raise ValueError("the hosts' certificates are unknown; first run `dualmode setup new-ca --finish`")
        if remove and 2 * len(set(state.hosts) & set(remove)) >= len(state.hosts):
            raise ValueError("remove fewer than half of the hosts at a time, so that the others keep the quorum")
        self.revoke(one for host in remove for one in self.issued(f"hosts/{host}"))
        state.hosts, state.proxies = settings.hosts, settings.proxies
        self.state.removed = sorted({*self.state.removed, *remove} - set(hosts))

    def begin_new_ca(self) -> None:
        """Create the next CA, unless that has been done. An expired CA cannot be relied on, so it is dropped."""
        old = self.authorities[-1].pair
        if not self.is_replacing_ca:
            new = certificates.make_ca(self.now, self.settings.certificate_days + CA_EXTRA_DAYS)
            chain = [new.certificate]
            if old and certificates.can_cross_sign(old.certificate):
                chain.append(certificates.cross_sign(old, new, self.now))
            self.store("authorities", pem(chain) + new.key_pem)
        previous = self.authorities[-2]
        if (previous.pair or previous).certificate.not_valid_after_utc < self.now:
            self.state.first_trusted = self.state.hosts_issuer = self.newest

    def advance_new_ca(self) -> None:
        """Take the next step of a new CA."""
        if self.hosts_issuer == self.newest:
            self.state.first_trusted = self.newest
        self.state.hosts_issuer = self.newest
