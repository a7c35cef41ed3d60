"""An upload times out only while a chunk is being sent and the peer takes none of it."""

from types import SimpleNamespace

import pytest
import trio

from dualmode.errors import PeerError
from dualmode.peer.upload_progress import UploadProgress
from dualmode.runtime import platform

TIMEOUT_SECONDS = 10


async def upload(chunks: list[tuple[float, float]]) -> float | None:
    """Read and then send each chunk for its two durations. Return when that timed out, or None if it did not."""
    progress, began = UploadProgress(TIMEOUT_SECONDS), trio.current_time()
    stream = SimpleNamespace(get_extra_info={"socket": "the socket"}.get)
    async with trio.open_nursery() as nursery:  # It ends only if the watch does.
        nursery.start_soon(progress.watch)
        try:
            with progress.guard():
                await progress.trace("connection.connect_tcp.started", {})
                await progress.trace("connection.connect_tcp.complete", {"return_value": stream})
                for reading_seconds, sending_seconds in chunks:
                    await trio.sleep(reading_seconds)
                    with progress.writing():
                        await trio.sleep(sending_seconds)
        except PeerError:
            return trio.current_time() - began
    return None


@pytest.mark.parametrize(
    ("acknowledges_until", "chunks", "timed_out_at"),
    [
        pytest.param(1000, [(0, 300)], None, id="a slow link"),
        pytest.param(0, [(0, 300)], 10, id="a stall"),
        pytest.param(50, [(0, 300)], 60, id="a later stall"),
        pytest.param(0, [(0, 9)] * 10, None, id="chunks that the kernel takes"),
        pytest.param(0, [(200, 1), (200, 1)], None, id="a slow disk"),
        pytest.param(None, [(0, 110)] * 2, None, id="a slow link without a count"),
        pytest.param(None, [(0, 300)], 120, id="a stall without a count"),
    ],
)
async def test_only_a_stall_of_the_peer_ends_an_upload(
    autojump_clock, monkeypatch, acknowledges_until, chunks, timed_out_at
):
    def acknowledged_bytes(sock):
        assert sock == "the socket"
        return None if acknowledges_until is None else 1 + int(1000 * min(trio.current_time(), acknowledges_until))

    monkeypatch.setattr(platform, "acknowledged_bytes", acknowledged_bytes)
    with trio.fail_after(1000):
        assert await upload(chunks) == (timed_out_at and pytest.approx(timed_out_at, abs=1))
