"""Transports over loopback exchange messages only with etcd, the previous release and later ones."""

import pytest

from dualmode.peer.data_dir_identity import HEADER, DataDir, KnownDataDirs
from dualmode.peer.identity_headers import is_outdated
from dualmode.raft import Message, MessageType
from dualmode.version import OLDEST_PEER, __version__
from tests.harness.waiting import until
from tests.peer.fakes import A, B, add_as_peers, open_streams, running_peer, wait_until_connected
from tests.releases import BY_VERSION


def pose_as(node, monkeypatch, release):
    header = f"b run - - - {release}".strip()
    monkeypatch.setattr(node.transport.identity.data_dirs, "fields", lambda _: {HEADER.decode(): header})


def test_the_header_names_this_release():
    [(_, header)] = KnownDataDirs(DataDir("a")).response_fields(B)
    assert header.endswith(__version__.encode())
    assert not is_outdated(header)


def test_etcd_is_not_outdated():
    assert not is_outdated(None)


def test_the_oldest_peer_is_the_last_release():
    assert list(BY_VERSION)[-1] == OLDEST_PEER


@pytest.mark.parametrize("release", [OLDEST_PEER, "0.100.0", "1.0.0"])
async def test_a_recent_peer_is_accepted(tmp_path, monkeypatch, release):
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        pose_as(b, monkeypatch, release)
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        b.transport.send([Message(MessageType.HEARTBEAT, to=A, sender=B, term=1, entries=[])])
        await until(lambda: a.receiver.messages)


@pytest.mark.parametrize("release", ["", "0.9.0", "0.12.0"])
async def test_an_older_peer_is_refused_until_it_is_upgraded(tmp_path, monkeypatch, release):
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        pose_as(b, monkeypatch, release)
        add_as_peers(a, b)
        for node, other, text in ((a, B, f"a dualmode before {OLDEST_PEER}"), (b, A, "upgrade the older")):
            peer = node.transport.peers[other]
            await until(lambda peer=peer, text=text: peer.last_failure and text in peer.last_failure.text)
        a.transport.send([Message(MessageType.HEARTBEAT, to=B, sender=A, term=1, entries=[])])
        await until(lambda: B in a.receiver.unreachable)
        assert not b.receiver.messages
        assert not open_streams(a, B)
        assert a.transport.active_since(B) is None

        pose_as(b, monkeypatch, __version__)
        await wait_until_connected(a, b)
        await until(lambda: a.transport.active_since(B) is not None)
