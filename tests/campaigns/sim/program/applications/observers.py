"""Clients that observe the election, with the client's recipe and with the members' service."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import trio

from dualmode.api import v3electionpb
from dualmode.client.status import CallError
from tests.campaigns.sim.program.applications.application import Application
from tests.campaigns.sim.trace import Violation


async def observe_election(app: Application) -> None:
    """Observe the election. Each reported leader must have been the oldest candidate at some revision, in order."""
    by_recipe = app.name.startswith("app1")
    while not app.shared.is_over:
        with app.may_fail("an observer"):
            await (_observe_by_recipe if by_recipe else _observe_by_service)(app)
        await trio.sleep(0.3)


async def _observe_by_recipe(app: Application) -> None:
    revision = 0
    async with app.client.observe("election") as leaders:
        while not app.shared.is_over:
            with suppress(TimeoutError):
                before, revision = revision, await _first_led_at(app, await leaders.next(1), revision)
                if before and not app.history.checker.may_be_compacted(before):
                    _check_none_skipped(app, before, revision)


async def _observe_by_service(app: Application) -> None:
    revision, stream = 0, await app.client.cluster.stream("/v3electionpb.Election/Observe")
    try:
        stream.send(v3electionpb.LeaderRequest(name=b"election").SerializeToString(), is_last=True)
        while not app.shared.is_over:
            with suppress(TimeoutError):
                if (message := await stream.receive(1)) is None:
                    return
                revision = await _first_led_at(app, v3electionpb.LeaderResponse.FromString(message).kv, revision)
    except CallError as error:
        app.client.cluster.note_failure(stream.server, stream.metadata, error)
        # A member checks the token for each new leader, and an observer does not use it in between.
        if not app.may_have_expired_token(error):
            raise
    finally:
        stream.cancel()


def _candidates_at(app: Application, revision: int) -> list[tuple[bytes, int]]:
    """Return the keys and mod revisions of the candidates, with the leader first."""
    found = sorted(app.history.store.between(b"election/", b"election0", revision), key=lambda kv: kv.create_revision)
    return [(kv.key, kv.mod_revision) for kv in found]


async def _first_led_at(app: Application, leader: Any, after: int) -> int:
    """Return the revision at which `leader` began to lead. Raises Violation unless there is one beyond `after`."""
    revision, observed = max(leader.mod_revision, app.history.first_revision), (leader.key, leader.mod_revision)
    while True:
        await app.history.reach(revision)
        if observed not in (candidates := _candidates_at(app, revision)):
            raise Violation(f"{app.name} observed {observed}, which never led")
        if candidates[0] == observed:
            break
        revision += 1
    if revision <= after:
        raise Violation(f"{app.name} observed {observed}, which led from revision {revision}, after that of {after}")
    return revision


def _check_none_skipped(app: Application, before: int, after: int) -> None:
    for revision in range(before + 1, after):
        if (leader := _candidates_at(app, revision)[:1]) not in ([], _candidates_at(app, before)[:1]):
            raise Violation(f"{app.name} did not observe {leader}, which led at revision {revision}")
