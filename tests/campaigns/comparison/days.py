"""A day is a deployment and the steps that happen to it. A seed draws one, and its text replays it."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from random import Random
from typing import Any, Final

from tests.campaigns.comparison.outcomes import RECOMMENDED_MIB

#: The flags of each kind of `dualmode proxy`.
PROXIES: Final = {
    "proxy": (),
    "namespace": ("--namespace=/team",),
    "cache": ("--cache-bytes=10000000",),
    "read-only": ("--proxy=readonly",),
    "workers": ("--workers=2",),
    "tcp": ("--mode=tcp",),
}
PATHS: Final = ("direct", "haproxy", "nginx", *PROXIES)
#: The days on a slow disk, which run before those of the seeds.
SLOW_DISK_DAYS: Final = (
    "disk_reads_per_second=500; cold_updates client=grpcio writers=16 batch=50 transactions=8",
    "disk_reads_per_second=500 memory_limit_mib=256; cold_history client=grpcio keys=900 bursts=3",
)
#: The settings and arguments that are not numbers.
_CHOICES: Final = {
    "path": PATHS,
    "tokens": ("simple", "jwt"),
    "client": ("go", "grpcio", "json"),
    "library": ("go", "python"),
    "load": ("put", "get", "watch"),
    "faults": ("kill", "freeze", "partition"),
    "volume": ("empty", "older", "foreign"),
}


@dataclass(frozen=True)
class Settings:
    """The deployment of a day. A size or limit of 0 leaves the default."""

    path: str = "direct"
    members: int = 1
    unattended: bool = False
    #: Whether the members are etcd on every side, so that only the proxy is compared.
    etcd_members: bool = False
    tls: bool = False
    #: "simple" or "jwt" enables authentication, with tokens that last `token_seconds`.
    tokens: str = ""
    token_seconds: int = 15
    round_trip_ms: int = 0
    receive_buffer_mib: int = 0
    request_limit_mib: int = 0
    #: dualmode's rate limit. etcd has none.
    requests_per_second: int = 0
    #: Whether members keep their history and log only briefly, so that these reach a steady state early.
    short_history: bool = False
    #: The speed of the disk in the steps of `cold_stores.py`.
    disk_reads_per_second: int = 0
    #: The memory limit that each dualmode member is given, and must stay within. etcd has none.
    memory_limit_mib: int = 0
    #: The interval between the progress notifications of idle watches.
    progress_seconds: int = 0
    election_ms: int = 2000
    #: The time allowed for a recovery, or for calls that make no progress.
    timeout_seconds: int = 30

    @property
    def has_http_proxy(self) -> bool:
        """Whether the path is a `dualmode proxy` that reads the calls."""
        return self.path in PROXIES and self.path != "tcp"


@dataclass(frozen=True)
class Step:
    """The name and the arguments of a function in `activities.py` or `events.py`."""

    name: str
    arguments: Mapping[str, Any]

    def __str__(self) -> str:
        return " ".join([self.name, *_words(self.arguments)])


@dataclass(frozen=True)
class Day:
    """Settings and steps. As text: `path=proxy tls=1; burst client=go count=40 size_bytes=10; rolling_restart`."""

    settings: Settings
    steps: tuple[Step, ...]

    @classmethod
    def parse(cls, text: str) -> Day:
        """Return the day that `text` describes. Raises TypeError or ValueError if it is malformed."""
        first, *steps = (part.split() for part in text.split(";"))
        if not steps or not all(steps):
            raise ValueError("a day has the form `SETTINGS; STEP; STEP`, with at least one step")
        return cls(Settings(**_values(first)), tuple(Step(name, _values(words)) for name, *words in steps))

    def __str__(self) -> str:
        defaults = asdict(Settings(path=""))
        changed = {name: value for name, value in asdict(self.settings).items() if value != defaults[name]}
        return "; ".join([" ".join(_words(changed)), *map(str, self.steps)])


def _words(values: Mapping[str, Any]) -> list[str]:
    return [f"{name}={int(value) if isinstance(value, bool) else value}" for name, value in values.items()]


def _values(words: Iterable[str]) -> dict[str, Any]:
    return {name: _value(name, text) for name, _, text in (word.partition("=") for word in words)}


def _value(name: str, text: str) -> int | str:
    if name not in _CHOICES:
        if not text.isdigit():
            raise ValueError(f"expected NAME=NUMBER or one of {'=, '.join(_CHOICES)}=, but found {name}={text}")
        return int(text)
    if not set(text.split(",") if name == "faults" else [text]) <= set(_CHOICES[name]):
        raise ValueError(f"the choices for {name} are {', '.join(_CHOICES[name])}")
    return text


def draw(seed: int) -> Day:
    """Return the day of a seed. Consecutive seeds take the paths in turn."""
    rng, path = Random(seed), PATHS[seed % len(PATHS)]
    members, etcd_members = rng.choice((1, 3)), path in PROXIES and rng.random() < 0.25
    settings = Settings(
        path=path,
        members=members,
        unattended=members == 3 and not etcd_members and rng.random() < 0.6,
        etcd_members=etcd_members,
        tls=rng.random() < 0.4,
        tokens=rng.choice(("", "", "simple", "simple", "jwt")),
        round_trip_ms=rng.choice((0, 0, 10, 40, 40)),
        receive_buffer_mib=rng.choice((0, 6)),
        request_limit_mib=rng.choice((0, 32)),
        requests_per_second=50 if not etcd_members and rng.random() < 0.12 else 0,
    )
    if settings.requests_per_second:  # The limit is meant to refuse the other activities.
        steps = [_step(rng, "locks", client=[client], count=[20, 40]) for client in ("go", "grpcio", "json")]
        return Day(settings, tuple(steps))
    steps = [_burst(rng, settings), *rng.sample(_activities(rng, settings), 3), _routine_event(rng, settings)]
    rng.shuffle(steps)
    if members == 3 and not etcd_members:
        steps.append(_outage(rng))
    if rng.random() < 0.5:
        steps.insert(0, _step(rng, "expiry", client=_CLIENTS, ttl_seconds=[4]))
    return Day(_with_advised_memory(settings, steps), tuple(steps))


def _with_advised_memory(settings: Settings, steps: Iterable[Step]) -> Settings:
    """Return `settings` with the limit that conf/haproxy-tls.cfg advises, if the usual one is too low."""
    bursts_bytes = [step.arguments["count"] * step.arguments["size_bytes"] for step in steps if step.name == "burst"]
    advised_mib = 4 * math.ceil(max(bursts_bytes) / 2**20)
    is_raised = settings.path == "haproxy" and advised_mib > RECOMMENDED_MIB
    return replace(settings, memory_limit_mib=advised_mib) if is_raised else settings


def _step(rng: Random, name: str, **choices: list[Any]) -> Step:
    return Step(name, {argument: rng.choice(values) for argument, values in choices.items()})


_CLIENTS: Final = ["go", "go", "grpcio", "grpcio", "json"]


def _bytes_allowed(rng: Random, settings: Settings, client: str) -> int:
    """Return the volume of one step. It is large only where that takes little CPU time."""
    if client == "json" or settings.members > 1:
        return 20_000_000
    return rng.choice((60_000_000, 60_000_000, 500_000_000))


def _burst(rng: Random, settings: Settings) -> Step:
    client = rng.choice(_CLIENTS)
    size, most = rng.choice(((10, 3000), (100_000, 300), (300_000, 200), (1_000_000, 500)))
    if client == "json" and settings.path in ("haproxy", "nginx"):  # They open a connection for each call in flight.
        most = 200
    count = min(most, _bytes_allowed(rng, settings, client) // size)
    # HAProxy 2.6 stalls with large messages in both directions, also in front of etcd.
    previous = [0, int(settings.path != "haproxy")]
    sizes = {"count": [count], "size_bytes": [size]}
    return _step(rng, "burst", client=[client], **sizes, connections=[1, 1, 16], previous=previous)


def _activities(rng: Random, settings: Settings) -> list[Step]:
    client, size = rng.choice(_CLIENTS), rng.choice((10, 1_000_000))
    count = min(500, _bytes_allowed(rng, settings, client) // size)
    steps = [
        _burst(rng, settings),
        _step(rng, "watchers", client=[client], count=[count], size_bytes=[size], connections=[1, count]),
        _step(rng, "locks", client=_CLIENTS, count=[10, 40]),
        _step(rng, "queue", client=_CLIENTS, keys=[20_000 // settings.members], batch=[100, 300, 500]),
        _step(rng, "clean_up", client=_CLIENTS, keys=[200, 10_000, 10_000], readers=[0, 0, 300]),
        _step(rng, "sessions", client=_CLIENTS, leases=[20, 200 // settings.members]),
        _step(
            rng,
            "steady",
            client=_CLIENTS,
            seconds=[2, 2 + settings.token_seconds * bool(settings.tokens)],
            per_second=[40],
        ),
    ]
    if settings.tokens == "simple":
        steps.append(_step(rng, "stale_tokens", client=["grpcio", "json", "json"], count=[20]))
    return steps


def _routine_event(rng: Random, settings: Settings) -> Step:
    steps = [_step(rng, "rolling_restart", client=_CLIENTS)]
    if settings.members > 1:
        steps += [
            _step(rng, "failovers", client=_CLIENTS, faults=["kill", "kill", "freeze", "partition"]),
            _step(rng, "quorum_loss", client=_CLIENTS, reads=[50, 400, 400]),
        ]
    return rng.choice(steps)


def _outage(rng: Random) -> Step:
    """Return an event that may leave the cluster broken, and so comes last."""
    return rng.choice(
        [
            _step(rng, "power_cut", returning=[2, 3]),
            _step(rng, "machine_down", restarted=[1, 2]),
            _step(rng, "replaced_volume", volume=["empty", "older", "foreign"]),
            _step(rng, "rollback_without_witness"),
            _step(rng, "forced_survivor"),
        ]
    )
