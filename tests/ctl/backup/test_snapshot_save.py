"""`snapshot save` against a scripted grpcio server, which is independent of dualmode's gRPC code."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.backup import snapshot_save
from dualmode.ctl.invocation.global_flags import GlobalOptions
from dualmode.errors import StorageError

DATA = bytes(range(256)) * 400
BLOBS = [DATA[start : start + 32768] for start in range(0, len(DATA), 32768)]


class Server:
    """A server that responds to Snapshot with `responses`, then `error`, and requires `token`."""

    def __init__(self) -> None:
        self.responses: list[Any] = []
        self.error: str | None = None
        self.token: str | None = None
        self._server = grpc.server(ThreadPoolExecutor(2))
        handlers = {
            "Snapshot": grpc.unary_stream_rpc_method_handler(
                self._snapshot, pb.SnapshotRequest.FromString, pb.SnapshotResponse.SerializeToString
            )
        }
        login = {
            "Authenticate": grpc.unary_unary_rpc_method_handler(
                self._login, pb.AuthenticateRequest.FromString, pb.AuthenticateResponse.SerializeToString
            )
        }
        self._server.add_generic_rpc_handlers(
            (
                grpc.method_handlers_generic_handler("etcdserverpb.Maintenance", handlers),
                grpc.method_handlers_generic_handler("etcdserverpb.Auth", login),
            )
        )
        self.url = f"http://127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None).wait()

    def _snapshot(self, request: Any, context: Any) -> Iterator[Any]:
        if self.token is not None and ("token", self.token) not in context.invocation_metadata():
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
        yield from self.responses
        if self.error:
            context.abort(grpc.StatusCode.UNAVAILABLE, self.error)

    def _login(self, request: Any, context: Any) -> Any:
        return pb.AuthenticateResponse(token=f"{request.name}:{request.password}")


@pytest.fixture
def server() -> Iterator[Server]:
    server = Server()
    yield server
    server.stop()


def blob_responses(*blobs: bytes) -> list[Any]:
    remaining = [sum(map(len, blobs[number + 1 :])) for number in range(len(blobs))]
    return [pb.SnapshotResponse(remaining_bytes=rest, blob=blob) for rest, blob in zip(remaining, blobs, strict=True)]


@pytest.fixture
def save(server: Server, tmp_path: Path) -> Callable[..., int]:
    return lambda **options: snapshot_save.save(GlobalOptions(options), tmp_path / "s.db", server.url)


def test_the_file_contains_the_streamed_bytes(server: Server, save: Callable[..., int], tmp_path: Path) -> None:
    digest = hashlib.sha256(DATA).digest()
    server.responses = [*blob_responses(*BLOBS), pb.SnapshotResponse(blob=digest)]
    assert save() == len(DATA) + 32
    assert (tmp_path / "s.db").read_bytes() == DATA + digest
    assert (tmp_path / "s.db").stat().st_mode & 0o777 == 0o600
    assert [path.name for path in tmp_path.iterdir()] == ["s.db"]


def test_save_authenticates_with_a_password_or_a_token(server: Server, save: Callable[..., int]) -> None:
    """The fake server issues the token `NAME:PASSWORD`. `save` returns the file size, including a 32-byte hash."""
    server.token = "root:a:b"
    server.responses = [*blob_responses(DATA), pb.SnapshotResponse(blob=hashlib.sha256(DATA).digest())]
    assert save(user="root:a:b") == len(DATA) + 32
    assert save(auth_jwt_token="root:a:b") == len(DATA) + 32
    with pytest.raises(StorageError, match="invalid auth token"):
        save()


@pytest.mark.parametrize(
    "sent",
    [
        [],
        blob_responses(*BLOBS)[:-1],
        blob_responses(*BLOBS),
        [*blob_responses(*BLOBS), pb.SnapshotResponse(blob=bytes(32))],
        [*blob_responses(*BLOBS[1:]), pb.SnapshotResponse(blob=hashlib.sha256(DATA).digest())],
    ],
)
def test_an_incomplete_snapshot_is_discarded(
    server: Server, save: Callable[..., int], tmp_path: Path, sent: list[Any]
) -> None:
    """A snapshot must end with its SHA-256. The cases: empty, truncated, no hash, wrong hash, first chunk missing."""
    server.responses = sent
    with pytest.raises(StorageError, match="incomplete or corrupt"):
        save()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_a_server_error_is_reported(server: Server, save: Callable[..., int], tmp_path: Path) -> None:
    server.responses, server.error = blob_responses(*BLOBS)[:2], "went away"
    with pytest.raises(StorageError, match=r"cannot take a snapshot from http://127\.0\.0\.1:\d+: .*went away"):
        save()
    assert list(tmp_path.iterdir()) == []


def test_an_unwritable_path_is_reported(server: Server, tmp_path: Path) -> None:
    with pytest.raises(StorageError, match=r"could not write .*: No such file or directory"):
        snapshot_save.save(GlobalOptions({}), tmp_path / "nowhere" / "s.db", server.url)
