"""A member that exits notifies its peers, and keeps its own error."""

import pytest
import trio

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.errors import LostDataError, StartError
from dualmode.member.diagnosis import exits
from dualmode.peer.client import PeerClient
from dualmode.peer.exit_notice import EXIT_PATH
from dualmode.peer.failures import Failure, FailureKind
from tests.peer.fakes import running_peer


@pytest.fixture
async def peer(tmp_path, monkeypatch):
    monkeypatch.setattr(exits, "_TIMEOUT_SECONDS", 60)
    async with running_peer(0xA, tmp_path) as node:
        yield node


def settings(peer, *flags, others=""):
    cluster = f"--initial-cluster=default=http://localhost:2380,peer={peer.url}{others}"
    return load("member", [cluster, *flags], {}).settings(Mode.MEMBER)


@pytest.mark.parametrize(
    ("error", "failure"),
    [
        (StartError("two\nlines"), Failure("two\\u000alines", FailureKind.EXITED)),
        (ExceptionGroup("", [LostDataError("empty")]), Failure("empty", FailureKind.LOST_DATA)),
        (ValueError("a stored value"), Failure("unexpected ValueError", FailureKind.EXITED)),
    ],
)
async def test_an_error_is_sent_and_raised_despite_a_signal(peer, error, failure):
    async def run(ready):
        scope.cancel()
        raise error

    with pytest.raises(type(error)), trio.CancelScope() as scope:
        await exits.run_and_report(settings(peer), run, ready=lambda: None)
    assert peer.transport.unlisted_exit[0].failure == failure


@pytest.mark.parametrize("has_served", [True, False])
async def test_an_ordinary_removal_or_a_cancelled_start_is_not_reported(peer, has_served):
    async def run(ready):
        (ready if has_served else scope.cancel)()

    with trio.CancelScope() as scope:
        await exits.run_and_report(settings(peer), run, ready=lambda: None)
    assert peer.transport.unlisted_exit is None


@pytest.mark.parametrize("body", [None, [], {}, {"name": "", "kind": "", "error": "", "peer_urls": 1}])
async def test_an_invalid_notice_is_refused(peer, body):
    status, _ = await PeerClient(None, 60).post_json(peer.url, EXIT_PATH, body)
    assert status == 400


@pytest.mark.parametrize(
    ("token", "knows_third", "counts"),
    [("etcd-cluster", True, True), ("other", True, False), ("etcd-cluster", False, False)],
)
async def test_a_notice_with_another_token_or_other_peers_is_from_another_cluster(
    peer, tmp_path, token, knows_third, counts
):
    async with running_peer(0xB, tmp_path) as third:
        sender = settings(peer, f"--initial-cluster-token={token}", others=f",third={third.url}")
        await exits.report_error(sender, StartError("failed"))
    member_urls = [third.url] if knows_third else []
    assert exits.is_for_this_cluster(peer.transport.unlisted_exit[0], settings(peer), member_urls) == counts
