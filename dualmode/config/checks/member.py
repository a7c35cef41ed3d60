"""Validation of a member's options (bootstrap, Raft, compaction, authentication) and of numeric ranges."""

from __future__ import annotations

from typing import Final

from dualmode.config.checks.registry import Checks, Errors
from dualmode.config.features import parse_gates
from dualmode.config.option import BOTH, MEMBER, PROXY, Mode
from dualmode.config.resolve import retention
from dualmode.config.values import Values
from dualmode.urls import Url

#: etcd's limits on the election timeout: at least 5 heartbeats and at most 50 seconds.
ELECTION_HEARTBEATS: Final = 5
ELECTION_TIMEOUT_MILLISECONDS: Final = 50_000

CHECKS = Checks()
_checks = CHECKS.of


@_checks("log-outputs", modes=BOTH)
def _log_outputs(values: Values) -> Errors:
    outputs = values["log-outputs"]
    if "default" in outputs and len(outputs) > 1:
        yield 'multi logoutput for "default" is not supported yet'


@_checks("name")
def _name_of_member(values: Values) -> Errors:
    if not values["name"] or set("=,") & set(values["name"]):
        yield "--name must not be empty or contain '=' or ','"


@_checks("initial-cluster", "discovery", "discovery-srv", "discovery-endpoints")
def _one_bootstrap(values: Values) -> Errors:
    if sum(bool(values[name]) for name in ("initial-cluster", "discovery", "discovery-srv", "discovery-endpoints")) > 1:
        yield (
            "multiple discovery or bootstrap flags are set. "
            'Choose one of "initial-cluster", "discovery", "discovery-endpoints" or "discovery-srv"'
        )


@_checks("discovery-endpoints", "discovery-token")
def _discovery_token(values: Values) -> Errors:
    if bool(values["discovery-endpoints"]) != bool(values["discovery-token"]):
        yield "both --discovery-endpoints and --discovery-token must be set"


@_checks("initial-cluster")
def _one_owner_of_urls(values: Values) -> Errors:
    owners: dict[Url, str] = {}
    for name, urls in values["initial-cluster"].items():
        for url in urls:
            if owners.setdefault(url, name) != name:
                yield f"--initial-cluster assigns {url} to both {owners[url]} and {name}"


@_checks("heartbeat-interval")
def _heartbeat(values: Values) -> Errors:
    if values["heartbeat-interval"] <= 0:
        yield f"--heartbeat-interval must be >0 (set to {values['heartbeat-interval']}ms)"


@_checks("heartbeat-interval", "election-timeout")
def _election(values: Values) -> Errors:
    heartbeat, election = values["heartbeat-interval"], values["election-timeout"]
    if election <= 0:
        yield f"--election-timeout must be >0 (set to {election}ms)"
    elif heartbeat * ELECTION_HEARTBEATS > election:
        yield (
            f"--election-timeout[{election}ms] should be at least as {ELECTION_HEARTBEATS} times "
            f"as --heartbeat-interval[{heartbeat}ms]"
        )
    if election > ELECTION_TIMEOUT_MILLISECONDS:
        yield (
            f"--election-timeout[{election}ms] is too long, "
            f"and should be set less than {ELECTION_TIMEOUT_MILLISECONDS}ms"
        )


def _at_least_one(name: str, modes: tuple[Mode, ...]) -> None:
    @_checks(name, modes=modes)
    def _(values: Values) -> Errors:
        if values[name] < 1:
            yield f"--{name} must be at least 1 (set to {values[name]})"


for _name in ("max-txn-ops", "max-learners"):
    _at_least_one(_name, MEMBER)
_at_least_one("max-request-bytes", BOTH)


def _not_negative(name: str, modes: tuple[Mode, ...]) -> None:
    @_checks(name, modes=modes)
    def _(values: Values) -> Errors:
        if values[name] < 0:
            yield f"--{name} must not be negative"


_DURATIONS: Final = (
    "autopilot-promote-after",
    "autopilot-remove-after",
    "raft-read-timeout",
    "raft-write-timeout",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "compact-hash-check-time",
    "downgrade-check-time",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "discovery-dial-timeout",
    "discovery-request-timeout",
    "discovery-keepalive-time",
    "discovery-keepalive-timeout",
)
for _name in _DURATIONS:
    _not_negative(_name, MEMBER)
for _name in (
    "grpc-keepalive-min-time",
    "grpc-keepalive-interval",
    "grpc-keepalive-timeout",
    "watch-progress-notify-interval",
):
    _not_negative(_name, BOTH)
for _name in ("dial-keepalive-time", "dial-keepalive-timeout", "endpoints-auto-sync-interval"):
    _not_negative(_name, PROXY)


@_checks("auto-compaction-mode", "auto-compaction-retention")
def _retention(values: Values) -> Errors:
    try:
        retention(values["auto-compaction-mode"], values["auto-compaction-retention"])
    except ValueError as error:
        yield f"error parsing CompactionRetention: {error}"


@_checks("auth-token")
def _auth_token(values: Values) -> Errors:
    provider, *parts = values["auth-token"].split(",")
    if provider not in ("simple", "jwt"):
        yield f'unknown token type "{provider}", it must be simple or jwt'
    elif provider == "jwt":
        given = {part.partition("=")[0] for part in parts}
        if "sign-method" not in given or not given & {"pub-key", "priv-key"}:
            yield "--auth-token jwt requires sign-method=... and pub-key=... or priv-key=..."


@_checks("feature-gates")
def _feature_gates(values: Values) -> Errors:
    try:
        parse_gates(values["feature-gates"])
    except ValueError as error:
        yield str(error)


@_checks("enable-lease-checkpoint", "enable-lease-checkpoint-persist")
def _lease_checkpoint(values: Values) -> Errors:
    if values["enable-lease-checkpoint-persist"] and not values["enable-lease-checkpoint"]:
        yield "setting experimental-enable-lease-checkpoint-persist requires experimental-enable-lease-checkpoint"
