"""Request bodies under a memory budget: clients that keep sending are only slowed."""

import random
import struct
from collections import Counter
from functools import partial

import pytest

from dualmode.http.engines import ENGINES
from dualmode.http.intake import SLOW_SECONDS
from dualmode.http.interface import STREAMED, WHOLE_OR_STREAMED, ErrorCode
from dualmode.limits import TICK_SECONDS
from dualmode.runtime.memory_budget import STALL_SECONDS, Account
from tests.budgets import is_unused, small_budget
from tests.http.wire import (
    ACK,
    HEAD,
    PING,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    TRAILERS,
    WINDOW_UPDATE,
    Wire,
    data,
    frame,
    headers,
    reset,
    settings,
)

BODY_BYTES = 100_000

pytestmark = pytest.mark.parametrize("engine", sorted(ENGINES))


class Uploader:
    """A gRPC client that sends a frame of each body in turn. If it `blocks`, it stops at a stream without credit."""

    content_type = b"application/grpc"

    def __init__(self, engine, budget, count, *, limit=32 << 20, blocks=False, **options):
        self.account = Account(budget, f"host:{id(self)}")
        self.wire = Wire(engine, limit, auto_respond=False, handshake=False, account=self.account, **options)
        self.blocks, self.initial, self.credit = blocks, 0, Counter({0: 65_535})
        self.unsent, self.complete, self.refused = {}, [], []
        self.has_negative_window = False
        self.wire.feed(PREFACE, settings())
        self.read()
        for number in range(count):
            self.open(2 * number + 1, BODY_BYTES)

    def open(self, stream_id, size_bytes):
        self.wire.feed(headers(stream_id, (b"content-type", self.content_type), end=False))
        self.unsent[stream_id] = (size_bytes - 5).to_bytes(5, "big").ljust(size_bytes)

    def read(self):
        for sent in self.wire.collect():
            if sent.kind == WINDOW_UPDATE:
                self.credit[sent.stream_id] += int.from_bytes(sent.payload, "big")
            elif sent.kind == SETTINGS and not sent.flags:
                self.initial = dict(struct.iter_unpack(">HI", sent.payload))[4]
                self.has_negative_window |= any(self.initial + self.credit[one] < 0 for one in self.unsent)
                self.wire.feed(frame(SETTINGS, ACK, 0))
            elif sent.kind == PING:
                self.wire.feed(frame(PING, ACK, 0, sent.payload))
            elif sent.kind == RST_STREAM and self.unsent.pop(sent.stream_id, None):
                assert sent.code == ErrorCode.ENHANCE_YOUR_CALM
                self.refused.append(sent.stream_id)
        assert self.wire.ended is None

    def send_round(self):
        """Send at most one frame of each body, and return whether any was sent."""
        has_sent = False
        for stream_id, rest in list(self.unsent.items()):
            size = min(16_384, len(rest), self.credit[0], self.initial + self.credit[stream_id])
            if size <= 0:
                if self.blocks:
                    break
                continue
            has_sent = True
            self.credit.subtract({0: size, stream_id: size})
            self.wire.feed(data(stream_id, rest[:size], end=size == len(rest)))
            del self.unsent[stream_id]
            if size < len(rest):
                self.unsent[stream_id] = rest[size:]
            else:
                self.complete.append(stream_id)
        return has_sent

    def send_all(self):
        self.read()
        while self.send_round():
            self.read()

    def respond(self):
        while self.complete:
            self.wire.server.respond(self.complete.pop(), HEAD, b"ok", TRAILERS)


class JsonUploader(Uploader):
    content_type = b"application/json"


def test_below_the_budget_bodies_need_no_credit_and_are_charged_by_their_length(engine):
    budget = small_budget(10 * BODY_BYTES)
    client = Uploader(engine, budget, 2)
    while client.send_round():
        assert budget.requests.used_bytes == 2 * BODY_BYTES
    assert client.complete == [1, 3]
    client.respond()
    assert is_unused(budget)


@pytest.mark.parametrize("limit", [BODY_BYTES, WHOLE_OR_STREAMED])
@pytest.mark.parametrize("seed", range(3))
def test_interleaved_bodies_of_several_connections_all_arrive_within_bounded_memory(engine, limit, seed):
    chance, budget = random.Random(seed), small_budget(2 * BODY_BYTES)
    clients = [Uploader(engine, budget, 20, limit=limit) for _ in range(3)]
    for _ in range(10_000):
        client = chance.choice(clients)
        chance.choice([client.read, client.send_round, client.respond, partial(client.wire.tick, 0.0)])()
        if client.unsent and chance.random() < 0.01:
            client.wire.feed(reset(client.unsent.popitem()[0]))
        assert budget.requests.used_bytes <= 2 * BODY_BYTES
        assert budget.arrivals.used_bytes <= 12 * BODY_BYTES
    assert not any(client.unsent or client.refused for client in clients)
    assert is_unused(budget)
    assert all(client.initial > BODY_BYTES for client in clients), "the windows are restored"


@pytest.mark.parametrize("seed", range(3))
def test_json_clients_are_slowed_without_a_negative_window(engine, seed):
    """httpx fails a request whose window is below zero."""
    chance, budget = random.Random(seed), small_budget(2 * BODY_BYTES, 100 * BODY_BYTES)
    clients = [JsonUploader(engine, budget, 30, limit=BODY_BYTES) for _ in range(2)]
    narrowed = set()
    for _ in range(10_000):
        client = chance.choice(clients)
        chance.choice([client.read, client.send_round, client.respond, partial(client.wire.tick, 0.0)])()
        if client.initial < BODY_BYTES:
            narrowed.add(client)
        assert budget.requests.used_bytes <= 2 * BODY_BYTES
    assert narrowed == set(clients)
    assert not any(client.has_negative_window or client.unsent or client.refused for client in clients)
    assert is_unused(budget)


def test_small_requests_pass_the_waiting_bodies_of_their_connection(engine):
    budget = small_budget(BODY_BYTES)
    client = Uploader(engine, budget, 3)
    client.send_all()
    client.open(7, 1500)
    client.send_all()
    assert client.complete == [1, 7]
    client.wire.feed(b"")
    assert is_unused(budget)


@pytest.mark.parametrize(("ceiling_bodies", "refuses"), [(10, False), (5, True)])
def test_bodies_finish_behind_intermediaries_that_stop_at_a_stream_without_credit(engine, ceiling_bodies, refuses):
    budget = small_budget(2 * BODY_BYTES, ceiling_bodies * BODY_BYTES)
    clients = [Uploader(engine, budget, 8, blocks=True) for _ in range(2)]
    for second in range(25):
        for client in clients:
            client.send_all()
            client.respond()
            client.wire.tick(float(second))
    for client in clients:
        assert not client.unsent
        assert 0 < len(client.refused) < 8 if refuses else not client.refused
    assert is_unused(budget)


def test_a_blocked_intermediary_continues_at_the_second_tick(engine):
    client = Uploader(engine, small_budget(2 * BODY_BYTES, 10 * BODY_BYTES), 8, blocks=True)
    client.send_all()
    for tick in (1, 2):
        assert not client.complete
        client.wire.tick(tick * TICK_SECONDS)
        client.read()  # This acknowledges the PING.
        client.send_all()
    assert len(client.complete) == 8


@pytest.mark.parametrize("acknowledged_pings", [0, 1])
def test_a_frozen_client_gets_no_overdraft_and_yields_to_a_waiting_one(engine, acknowledged_pings):
    budget = small_budget(BODY_BYTES)
    frozen, other = Uploader(engine, budget, 2), Uploader(engine, budget, 1)
    frozen.send_round()
    for second in range(int(STALL_SECONDS) + 1):
        other.send_all()
        assert (other.complete, budget.requests.used_bytes) == ([], BODY_BYTES)
        frozen.wire.tick(float(second))
        if second < acknowledged_pings:
            frozen.read()
    other.send_all()
    frozen.read()
    assert (other.complete, sorted(frozen.refused)) == ([1], [1, 3])


def test_a_client_that_ignores_the_narrowing_is_refused_at_the_ceiling(engine):
    budget = small_budget(1, BODY_BYTES)
    client = Uploader(engine, budget, 12)
    client.send_round()
    assert budget.arrivals.used_bytes < BODY_BYTES
    client.read()
    assert len(client.refused) == budget.arrivals.refusals == 6


def test_a_request_that_waits_for_a_lock_does_not_keep_others_out(engine):
    budget = small_budget(BODY_BYTES)
    for client in (Uploader(engine, budget, 1, waits_indefinitely=True), Uploader(engine, budget, 1)):
        client.send_all()
        assert client.complete == [1]
    assert budget.standing.used_bytes == BODY_BYTES


def test_a_cancelled_write_stays_charged_once_until_its_outcome(engine):
    budget = small_budget(BODY_BYTES)
    client = Uploader(engine, budget, 1)
    client.send_all()
    claim = client.account.retain_request(1, BODY_BYTES)
    assert budget.requests.used_bytes == BODY_BYTES
    client.wire.feed(reset(1))
    assert budget.requests.used_bytes == BODY_BYTES
    claim.release()
    assert is_unused(budget)


def test_stream_messages_are_charged_until_their_handler_reads_them(engine):
    budget = small_budget(1 << 20)
    server = Uploader(engine, budget, 1, limit=STREAMED).wire.server
    server.start_response(1, HEAD)
    server.receive(data(1, bytes(10_000)) * 2, 0.0)
    assert budget.standing.used_bytes == 20_000
    server.acknowledge(1, 20_000)
    assert is_unused(budget)


def test_a_slow_upload_gets_regular_signs_of_life(engine):
    client = Uploader(engine, small_budget(1 << 20), 1)
    for second in range(3):
        client.send_round()
        client.read()
        client.wire.tick(float(second))
        assert client.wire.of_kind(WINDOW_UPDATE)


def test_slow_uploads_make_way_for_a_client_that_waits(engine):
    budget = small_budget(BODY_BYTES)
    budget.standing.limit_bytes *= 8  # as in a real budget
    *slow, fast = clients = [Uploader(engine, budget, 1) for _ in range(4)]
    for client in clients:
        client.send_round()
    for step in range(2 * len(slow)):
        for client in clients:
            client.wire.tick(step * SLOW_SECONDS)
        fast.send_all()
    assert fast.complete == [1]
    for client in clients:
        client.send_all()
        assert client.complete == [1]
        client.respond()
    assert is_unused(budget)
