"""/health, /livez and /readyz."""

from __future__ import annotations

from typing import Any

import pytest

from dualmode import errors
from dualmode.status.health import HealthChecks, HealthPage
from dualmode.status.responses import HttpResponse, query_of
from tests.rpc.fake_link import grpc_head
from tests.status.fake_facts import FakeFacts


def facts_with(**changes: Any) -> FakeFacts:
    facts = FakeFacts()
    for name, value in changes.items():
        setattr(facts, name, value)
    return facts


HEALTHY = (200, b'{"health":"true","reason":""}')


def unhealthy(reason: str) -> tuple[int, bytes]:
    return 503, b'{"health":"false","reason":"%b"}' % reason.encode()


@pytest.mark.parametrize(
    ("changes", "query", "expected", "reads"),
    [
        ({}, "", HEALTHY, ["linearizable"]),
        ({}, "serializable=true", HEALTHY, ["serializable"]),
        ({}, "serializable=false", HEALTHY, ["linearizable"]),
        ({"has_leader": False}, "", unhealthy("RAFT NO LEADER"), []),
        ({"has_leader": False}, "serializable=true", HEALTHY, ["serializable"]),
        ({"alarms": ["NOSPACE"]}, "", unhealthy("ALARM NOSPACE"), []),
        ({"alarms": ["CORRUPT", "NOSPACE"]}, "", unhealthy("ALARM CORRUPT"), []),
        ({"alarms": ["NOSPACE", "CORRUPT"]}, "exclude=NOSPACE", unhealthy("ALARM CORRUPT"), []),
        ({"alarms": ["NOSPACE", "CORRUPT"]}, "exclude=NOSPACE&exclude=CORRUPT", HEALTHY, ["linearizable"]),
        (
            {"linearizable_error": errors.TIMEOUT},
            "",
            unhealthy("RANGE ERROR:etcdserver: request timed out"),
            ["linearizable"],
        ),
        (
            {"serializable_error": errors.CORRUPT, "has_leader": False},
            "serializable=true",
            unhealthy("RANGE ERROR:etcdserver: corrupt cluster"),
            ["serializable"],
        ),
    ],
)
async def test_health_reflects_the_leader_alarms_and_read_errors(
    changes: dict[str, Any], query: str, expected: tuple[int, bytes], reads: list[str]
) -> None:
    """Alarms that are not excluded, a missing leader (unless serializable) or a failed read make /health fail.

    `changes` alters a healthy fake server, and `reads` lists the test reads that the check performs.
    """
    facts = facts_with(**changes)
    page = HealthPage(facts)
    result = await page.respond(query_of(grpc_head(b"/health?" + query.encode())))
    assert (result.status, result.body) == expected
    assert result.content_type == "text/plain; charset=utf-8"
    assert facts.reads == reads
    assert (page.successes, page.failures) == ((1, 0) if result.status == 200 else (0, 1))


async def get_check(facts: FakeFacts, path: str, query: str = "") -> HttpResponse:
    """Return the response of a health check endpoint."""
    return await HealthChecks(facts).pages()[path](query_of(grpc_head(b"/x?" + query.encode())))


@pytest.mark.parametrize(
    ("path", "query", "body"),
    [
        ("/livez", "", "ok\n"),
        ("/livez", "verbose", "[+]serializable_read ok\nok\n"),
        ("/readyz", "", "ok\n"),
        (
            "/readyz",
            "verbose=true",
            "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n",
        ),
        (
            "/readyz",
            "verbose&exclude=linearizable_read&exclude=non_learner&exclude=what",
            "[+]data_corruption ok\n[+]serializable_read ok\nok\n",
        ),
        ("/readyz/non_learner", "verbose", "[+]non_learner ok\nok\n"),
        ("/livez/serializable_read", "exclude=serializable_read", "ok\n"),
    ],
)
async def test_passing_checks_return_200(path: str, query: str, body: str) -> None:
    response = await get_check(FakeFacts(), path, query)
    assert (response.status, response.body.decode()) == (200, body)
    assert (b"x-content-type-options", b"nosniff") in response.head.pairs


@pytest.mark.parametrize(
    ("changes", "path", "body"),
    [
        (
            {"alarms": ["CORRUPT"]},
            "/readyz",
            "[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n[+]linearizable_read ok\n"
            "[+]non_learner ok\n\n",
        ),
        ({"is_learner": True}, "/readyz/non_learner", "[-]non_learner failed: not supported for learner\n\n"),
        (
            {"serializable_error": errors.STOPPED},
            "/livez",
            "[-]serializable_read failed: etcdserver: server stopped\n\n",
        ),
        (
            {"linearizable_error": errors.TIMEOUT},
            "/readyz/linearizable_read",
            "[-]linearizable_read failed: etcdserver: request timed out\n\n",
        ),
    ],
)
async def test_failing_checks_return_503(changes: dict[str, Any], path: str, body: str) -> None:
    response = await get_check(facts_with(**changes), path)
    assert (response.status, response.body.decode()) == (503, body)


@pytest.mark.parametrize("changes", [{"alarms": ["NOSPACE"]}, {"has_leader": False, "is_learner": True}])
async def test_liveness_ignores_alarms_a_missing_leader_and_the_learner_role(changes: dict[str, Any]) -> None:
    assert (await get_check(facts_with(**changes), "/livez")).status == 200


async def test_check_results_are_counted() -> None:
    """`last` is 1 if a check's latest run passed and otherwise 0. `totals` counts its runs by result."""
    facts = FakeFacts()
    checks = HealthChecks(facts)
    page = checks.pages()["/livez"]
    assert checks.last["livez", "serializable_read"] == 0
    await page({})
    assert checks.last["livez", "serializable_read"] == 1
    facts.serializable_error = errors.STOPPED
    await page({})
    await page({})
    assert checks.last["livez", "serializable_read"] == 0
    assert checks.totals["livez", "serializable_read", "success"] == 1
    assert checks.totals["livez", "serializable_read", "error"] == 2
    assert checks.totals["readyz", "non_learner", "error"] == 0


def test_a_query_with_too_many_fields_is_ignored() -> None:
    assert query_of(grpc_head(b"/health?" + b"&".join(b"exclude=x" for _ in range(1000)))) == {}
