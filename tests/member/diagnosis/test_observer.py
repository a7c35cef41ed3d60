"""The figures by which an operator compares the survivors of a cluster."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from dualmode.diagnosis.observation import Explanation
from dualmode.edge.tls.monitor import CertificateMonitor
from dualmode.member.diagnosis import observer as module
from dualmode.member.diagnosis.observer import Observer
from dualmode.member.state.cluster.conf_changes import add_change
from dualmode.peer.member import Member
from dualmode.rpc.local_calls import AwaitableReply
from tests.member.harness import running_member


@pytest.mark.parametrize(("explanation", "size", "reached"), [(None, 3, 2), (Explanation(size=5, reached=4), 5, 4)])
async def test_a_diagnosis_has_the_end_of_the_log_and_counts_the_members(
    tmp_path, mock_clock, monkeypatch, explanation, size, reached
):
    async def diagnose_once(*arguments):
        diagnoses.append(await observer.probed_diagnosis())

    monkeypatch.setattr(module, "compare_with_members", diagnose_once)
    observer, diagnoses = Observer("m1", CertificateMonitor([], []), lambda: explanation), []
    observer.serving.set()
    overview = {"members": [{"id": "7"}, {"id": "8", "fault": "timed out"}], "fault": ""}
    peering = SimpleNamespace(
        transport=SimpleNamespace(peers={}, runs_dualmode=lambda member_id: True, unlisted_exit=None),
        overview=SimpleNamespace(members=AsyncMock(return_value=overview)),
        handover_term=0,
    )
    settings = SimpleNamespace(cluster=SimpleNamespace(unattended=None))
    async with running_member(tmp_path, max_learners=2) as member:
        for number in (7, 8):
            learner = Member(number, (f"http://127.0.0.1:{number}",), is_learner=True)
            member.replica.pending.propose_change(add_change(number, learner), added := AwaitableReply())
            await added.result()
        await observer.follow(settings, member, peering, {"dualmode_memory_budget_refused_total": dict}, ())
        [found], node = diagnoses, member.replica.node
        assert (found.log_term, found.log_index) == (node.term, node.last_index)
        assert (found.cluster_size, found.reached) == (size, reached)
