"""Transports over loopback exchange messages only with etcd, the previous release and later ones."""

import pytest

from dualmode.peer.data_dir_identity import HEADER, DataDir, KnownDataDirs, release_in
from dualmode.raft import Message, MessageType
from dualmode.version import OLDEST_PEER, __version__
from tests.harness.waiting import until
from tests.peer.fakes import A, B, add_as_peers, open_streams, running_peer, wait_until_connected
from tests.releases import BY_VERSION


def pose_as(node, monkeypatch, in_header, in_version):
    """Make `node` name these releases in its header and at /version. Return the list of its responses there."""
    responses = []

    def version():
        responses.append({"etcdserver": "3.6.0", "dualmode": in_version})
        return responses[-1]

    header = f"b run - - - {in_header}".strip()
    monkeypatch.setattr(node.transport.identity.data_dirs, "fields", lambda _: {HEADER.decode(): header})
    monkeypatch.setattr(node.service, "versions", version)
    return responses


def test_the_header_names_this_release():
    [(_, header)] = KnownDataDirs(DataDir("a")).response_fields(B)
    assert release_in(header) == __version__


def test_the_oldest_peer_is_the_last_release():
    assert list(BY_VERSION)[-1] == OLDEST_PEER


@pytest.mark.parametrize(("in_header", "is_asked"), [("", True), (OLDEST_PEER, False), ("1.0.0", False)])
async def test_a_recent_peer_is_asked_only_if_its_header_names_no_release(tmp_path, monkeypatch, in_header, is_asked):
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        responses = pose_as(b, monkeypatch, in_header, OLDEST_PEER)
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        b.transport.send([Message(MessageType.HEARTBEAT, to=A, sender=B, term=1, entries=[])])
        await until(lambda: a.receiver.messages)
        assert bool(responses) is is_asked


@pytest.mark.parametrize(("in_header", "in_version"), [("", "0.10.0"), ("", "0.9.0"), ("0.10.0", "0.10.0")])
async def test_an_older_peer_is_refused_until_it_is_upgraded(tmp_path, monkeypatch, in_header, in_version):
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        pose_as(b, monkeypatch, in_header, in_version)
        add_as_peers(a, b)
        for node, other, text in ((a, B, f"a dualmode before {OLDEST_PEER}"), (b, A, "upgrade the older")):
            peer = node.transport.peers[other]
            await until(lambda peer=peer, text=text: peer.last_failure and text in peer.last_failure.text)
        a.transport.send([Message(MessageType.HEARTBEAT, to=B, sender=A, term=1, entries=[])])
        await until(lambda: B in a.receiver.unreachable)
        assert not b.receiver.messages
        assert not open_streams(a, B)
        assert a.transport.active_since(B) is None

        pose_as(b, monkeypatch, __version__, __version__)
        await wait_until_connected(a, b)
        await until(lambda: a.transport.active_since(B) is not None)
