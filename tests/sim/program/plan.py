"""The choices of a seed. Each seed enables only some of the applications and faults, so that those go deep."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from typing import Final

FAULTS: Final = (
    *("kill", "power_cut", "stop", "crash_at_file_operation", "crash_all", "pause", "reschedule"),
    *("isolate", "partition", "block_link", "reset_connections", "lose_dns", "lose_name"),
    *("stall_disk", "fail_sync", "set_date"),
)
APPLICATIONS: Final = ("json", "watches", "readers", "locks", "counters", "monitoring", "maintenance")
_MANUAL_PROCEDURES: Final = ("replace", "resize", "force", "restart_all", "restart_degraded", "restore")
_UNATTENDED_PROCEDURES: Final = (
    *_MANUAL_PROCEDURES,
    *("roll_back", "damage", "copy_volumes", "start_afresh", "alternate_outages"),
)


@dataclass(frozen=True)
class Plan:
    """The deployment, load and faults of one run."""

    seed: int
    size: int
    is_unattended: bool
    has_auth: bool
    member_flags: tuple[str, ...]
    #: The proxy's command and flags, or nothing if there is no proxy.
    proxy_command: tuple[str, ...]
    namespace: bytes
    #: How long the load balancer before the members keeps an idle connection, or 0 if there is none.
    balancer_idle_seconds: float

    latency_seconds: float
    window_bytes: int
    splits: float
    sync_seconds: float
    tick_seconds: float
    #: The keys that one apply batch may touch. With a low value, ordinary entries are executed in steps.
    apply_budget_keys: int

    applications: tuple[str, ...]
    #: The mean pause between the requests of one client.
    pause_seconds: float
    #: The share of values that are large enough for flow control and for the proxy's additional connections.
    large_values: float

    fault_seconds: float
    faults: tuple[str, ...]
    seconds_between_faults: float
    #: The probability of a fault when a process logs something for the first time.
    aimed_faults: float
    procedures: tuple[str, ...]
    forms_under_faults: bool
    #: Whether the run continues until no fault can excuse a failed request any more.
    settles: bool
    #: Whether `whole_api` runs instead of the applications and procedures.
    uses_whole_api: bool = False

    @property
    def keeps_connections(self) -> bool:
        """Whether members leave connections open, whatever their age."""
        return not any("connection-age" in flag for flag in self.member_flags)

    def fork(self, purpose: str) -> random.Random:
        """Return a random generator that is independent of the others."""
        return random.Random(f"{self.seed} {purpose}")


def make_plan(seed: int) -> Plan:
    """Return the plan for `seed`."""
    rng = random.Random(f"plan {seed}")

    def some(choices: tuple[str, ...], probability: float) -> tuple[str, ...]:
        return tuple(one for one in choices if rng.random() < probability)

    is_unattended, has_auth = rng.random() < 0.55, rng.random() < 0.25
    proxy = rng.choice(
        (
            (),
            (),
            ("proxy",),
            ("proxy",),
            ("grpc-proxy", "start"),
            ("grpc-proxy", "start"),
            ("gateway", "start", "--retry-delay=2s"),
        )
    )
    namespace = b""
    if proxy and proxy[0] != "gateway":
        namespace = rng.choice((b"", b"", b"team/"))
        policy = rng.choice(("round-robin", "least-in-flight", "leader-first"))
        proxy += some(
            (f"--endpoint-policy={policy}", "--access-log", *(() if namespace else ("--cache-bytes=100000",))), 0.5
        )
        proxy += some(
            ("--share-watches=false", "--advertise-client-url=proxy:2379 --resolver-prefix=proxies --resolver-ttl=5"),
            0.2,
        )
        proxy += some(("--proxy-read-timeout=20000",), 0.3)
        if "--cache-bytes=100000" in proxy:  # The cache needs shared watches.
            proxy = tuple(flag for flag in proxy if "share-watches" not in flag)
    plan = Plan(
        seed=seed,
        size=rng.choice((3, 3, 3, 3, 3, 5) if is_unattended else (1, 3, 3, 3, 3, 3, 5)),
        is_unattended=is_unattended,
        has_auth=has_auth,
        member_flags=(
            *some(("--snapshot-count=30 --snapshot-catchup-entries=5", "--watch-progress-notify-interval=2s"), 0.6),
            *some(("--heartbeat-interval=200",), 0.6),
            *some(("--corrupt-check-time=7s --compact-hash-check-time=3s", "--auth-token-ttl=10"), 0.4),
            *some(("--max-connection-age=8s", "--pre-vote=false", "--enable-lease-checkpoint"), 0.12),
        ),
        proxy_command=proxy,
        namespace=namespace,
        balancer_idle_seconds=rng.choice((0, 0, 0, 6.0, 1000.0)) if proxy[:1] != ("gateway",) else 0,
        latency_seconds=rng.choice((0.0002, 0.001, 0.005)),
        window_bytes=rng.choice((16 << 10, 256 << 10, 4 << 20)),
        splits=rng.choice((0.0, 0.02, 0.3)),
        sync_seconds=rng.choice((0.0002, 0.002, 0.015)),
        tick_seconds=rng.choice((1e-6, 1e-6, 1e-5)),
        apply_budget_keys=rng.choice((1, 1, 4, 1024)),
        applications=some(APPLICATIONS, 0.45),
        pause_seconds=rng.choice((0.1, 0.3, 1.0)),
        large_values=rng.choice((0.0, 0.0, 0.0, 0.1)),
        fault_seconds=rng.choice((6.0, 12.0, 20.0)),
        faults=some(FAULTS, rng.choice((0.0, 0.2, 0.2, 0.5, 0.5, 1.0))),
        seconds_between_faults=rng.choice((1.0, 2.0, 5.0)),
        aimed_faults=rng.choice((0.0, 0.03, 0.1)),
        procedures=some(_UNATTENDED_PROCEDURES if is_unattended else _MANUAL_PROCEDURES, rng.choice((0.0, 0.2, 0.4))),
        forms_under_faults=rng.random() < 0.3,
        settles=rng.random() < 0.25,
    )
    if plan.large_values:  # Megabytes take long through a small window.
        plan = replace(plan, window_bytes=max(plan.window_bytes, 256 << 10))
    if rng.random() < 0.2:  # The model knows nothing of a namespace or of the keys that a proxy registers.
        proxy = tuple(flag for flag in proxy if "resolver" not in flag)
        changes = {"has_auth": False, "namespace": b"", "large_values": 0.0, "fault_seconds": 6.0}
        return replace(plan, uses_whole_api=True, proxy_command=proxy, **changes)
    return plan
