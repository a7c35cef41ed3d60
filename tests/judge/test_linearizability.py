"""The linearizability checker, on small explicit histories."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.errors import RpcError
from tests.judge.linearizability import Judge
from tests.judge.model import Model
from tests.judge.operations import Operation
from tests.judge.store import Store
from tests.sim.trace import Violation

Draw = Callable[[int], Any]


class Scene:
    """A sequential store and a checker that observes it. `act` executes a request immediately."""

    def __init__(self) -> None:
        self.now = 0.0
        self.judge = Judge(lambda: self.now)
        self.store = Store()

    def begin(self, draw: Draw | Any) -> Operation:
        return self.judge.begin(draw if callable(draw) else lambda number: draw)

    def take_effect(self, request: Any) -> Any:
        """Execute a request and return its response."""
        model = Model(self.store, getattr(request, "revision", 0) or self.store.revision)
        response = model.execute(request)
        if model.changes:
            self.change(model)
        response.header.revision = self.store.revision
        return response

    def change(self, model: Model) -> None:
        self.store.append(tuple(model.changes))
        self.judge.hear(self.store.revision, tuple(model.changes))

    def act(self, draw: Draw | Any) -> Operation:
        operation = self.begin(draw)
        self.judge.done(operation, self.take_effect(operation.request))
        return operation

    def lose(self, draw: Draw | Any, has_effect: bool) -> Operation:
        operation = self.begin(draw)
        if has_effect:
            self.take_effect(operation.request)
        self.judge.failed(operation, "request timed out", is_refusal=False)
        return operation

    def refuse(self, draw: Draw | Any, error: RpcError) -> None:
        self.judge.failed(self.begin(draw), error.message, is_refusal=True)

    def answer(self, request: Any, spoil: Callable[[Any], None]) -> None:
        """Execute a request and report a response that `spoil` has corrupted."""
        operation = self.begin(request)
        response = self.take_effect(operation.request)
        spoil(response)
        self.judge.done(operation, response)


def put(key: bytes = b"k", **fields: Any) -> Draw:
    return lambda number: pb.PutRequest(key=key, value=b"%d x" % number, **fields)


def read(key: bytes = b"k", **fields: Any) -> Any:
    return pb.RangeRequest(key=key, **fields)


def delete(key: bytes = b"k", range_end: bytes = b"") -> Any:
    return pb.DeleteRangeRequest(key=key, range_end=range_end)


def put_and_read(number: int) -> Any:
    both = [pb.RequestOp(request_put=put()(number)), pb.RequestOp(request_range=read())]
    return pb.TxnRequest(success=both)


def test_a_linearizable_history_is_accepted() -> None:
    scene = Scene()
    scene.act(read())
    scene.act(put())
    scene.lose(put(), has_effect=True)
    scene.lose(put(), has_effect=False)
    scene.act(read())
    scene.act(read(revision=2))
    scene.act(delete())
    scene.act(delete())
    scene.act(put_and_read)
    scene.lose(delete(), has_effect=True)
    scene.act(read(b"k", range_end=b"l"))
    scene.judge.finish()
    assert scene.judge.counts == {"calls done": 8, "calls unknown": 3}


def test_a_write_may_take_effect_after_it_was_abandoned() -> None:
    scene = Scene()
    late = scene.lose(put(), has_effect=False)
    scene.act(put())
    scene.now = 2.5
    scene.take_effect(late.request)
    scene.act(read())
    scene.judge.finish()
    assert (scene.judge.makers.found, scene.judge.makers.latest_effect_seconds) == (1, 2.5)


def test_a_response_may_arrive_before_its_watch_event() -> None:
    scene = Scene()
    hear, scene.judge.hear = scene.judge.hear, lambda revision, changes: None  # type: ignore[method-assign]
    scene.act(put())
    scene.act(read())
    hear(2, scene.store.changes_at(2))
    scene.judge.finish()


def newest_two(scene: Scene, swap: Callable[[Any], None]) -> None:
    """Read the newest two of three keys, two of which share a revision."""
    scene.act(put(b"k0"))
    scene.act(
        lambda number: pb.TxnRequest(success=[pb.RequestOp(request_put=put(key)(number)) for key in (b"k1", b"k2")])
    )
    newest = read(b"k", range_end=b"l", sort_target=pb.RangeRequest.MOD, sort_order=pb.RangeRequest.DESCEND, limit=2)
    scene.answer(newest, swap)


def test_ties_in_a_sorted_range_may_be_in_any_order() -> None:
    def swap(response: Any) -> None:
        assert [kv.key for kv in response.kvs] == [b"k1", b"k2"]
        response.kvs.reverse()

    newest_two(Scene(), swap)


def wrong_among_equals(scene: Scene) -> None:
    newest_two(scene, lambda response: response.kvs[0].CopyFrom(response.kvs[1]))


def stale_read(scene: Scene) -> None:
    scene.act(put())
    stale = scene.begin(read())
    response = scene.take_effect(stale.request)
    scene.judge.done(stale, response)
    scene.act(put())
    scene.judge.done(scene.begin(read()), response)


def same_revision_twice(scene: Scene) -> None:
    one, other = scene.begin(put()), scene.begin(put())
    response = scene.take_effect(one.request)
    scene.judge.done(one, response)
    scene.judge.done(other, response)


def lost_write(scene: Scene) -> None:
    lost = scene.begin(put())
    scene.judge.done(lost, pb.PutResponse(header=pb.ResponseHeader(revision=2)))
    scene.lose(put(), has_effect=True)


def lost_last_write(scene: Scene) -> None:
    scene.judge.done(scene.begin(put()), pb.PutResponse(header=pb.ResponseHeader(revision=2)))


def done_twice(scene: Scene) -> None:
    scene.take_effect(scene.lose(put(), has_effect=True).request)


def done_again_by_a_library(scene: Scene) -> None:
    """Apply a request twice and report only the second response, as after a retry by a client library."""
    operation = scene.begin(put())
    scene.take_effect(operation.request)
    scene.judge.done(operation, scene.take_effect(operation.request))


def refused_and_done(scene: Scene) -> None:
    operation = scene.begin(put())
    scene.take_effect(operation.request)
    scene.judge.failed(operation, "", is_refusal=True)


def wrong_value(scene: Scene) -> None:
    scene.act(put())
    scene.answer(read(), lambda response: setattr(response.kvs[0], "version", 2))


def later_header(scene: Scene) -> None:
    """Report a list from one revision with the header of another."""
    scene.act(put())
    listing = scene.begin(read())
    response = scene.take_effect(listing.request)
    scene.act(put())
    response.header.revision = 3
    scene.judge.done(listing, response)


def wrong_previous(scene: Scene) -> None:
    scene.act(put())
    scene.answer(put(prev_kv=True), lambda response: response.ClearField("prev_kv"))


def wrong_branch(scene: Scene) -> None:
    compare = pb.Compare(key=b"k", target=pb.Compare.MOD, mod_revision=7)
    request = pb.TxnRequest(compare=[compare], failure=[pb.RequestOp(request_range=read())])
    scene.answer(request, lambda response: setattr(response, "succeeded", True))


def nobody_deleted(scene: Scene) -> None:
    scene.act(put())
    scene.take_effect(delete())


def deleted_once_too_often(scene: Scene) -> None:
    scene.act(put())
    scene.lose(delete(), has_effect=True)
    scene.act(put())
    scene.take_effect(delete())


def deleted_by_who_came_later(scene: Scene) -> None:
    scene.act(put())
    scene.take_effect(delete())
    scene.act(read())
    scene.lose(delete(), has_effect=False)


def write_before_it_was_asked_for(scene: Scene) -> None:
    scene.judge.tell(2)
    scene.lose(put(), has_effect=True)


def part_of_a_lease(scene: Scene) -> None:
    for key in (b"l/1", b"l/2"):
        scene.act(put(key, lease=7))
    end_lease(scene, b"l/1")


def end_lease(scene: Scene, *keys: bytes) -> None:
    model = Model(scene.store, scene.store.revision)
    for key in keys:
        model.delete(key)
    scene.change(model)


def future(scene: Scene) -> None:
    scene.act(put())
    scene.refuse(read(revision=2), errors.FUTURE_REVISION)


def compacted_by_nobody(scene: Scene) -> None:
    scene.act(put())
    scene.refuse(read(revision=1), errors.COMPACTED)


def read_of_what_is_compacted(scene: Scene) -> None:
    scene.act(put())
    scene.act(put())
    compaction = scene.begin(pb.CompactionRequest(revision=3))
    scene.judge.done(compaction, pb.CompactionResponse(header=pb.ResponseHeader(revision=3)))
    scene.act(read(revision=2))


def missing_revision(scene: Scene) -> None:
    scene.judge.hear(3, ())


def told_otherwise(scene: Scene) -> None:
    scene.act(put())
    scene.judge.hear(2, ((b"k", True, b""),))


@pytest.mark.parametrize(
    ("spoil", "fault"),
    [
        (stale_read, "was answered at 2 when 3 was known"),
        (same_revision_twice, "both made revision 2"),
        (lost_write, "is lost: revision 2"),
        (lost_last_write, "nobody has"),
        (done_twice, "was done at 3, too"),
        (done_again_by_a_library, "was done at 2, too"),
        (refused_and_done, "refused.* was done at 2"),
        (wrong_value, "should be"),
        (later_header, "should be"),
        (wrong_among_equals, "should be"),
        (wrong_previous, "should be"),
        (wrong_branch, "should be"),
        (nobody_deleted, "nobody asked for revision 3"),
        (deleted_once_too_often, "nobody asked for revision"),
        (deleted_by_who_came_later, "nobody asked for revision 3"),
        (write_before_it_was_asked_for, "when 2 was known already"),
        (part_of_a_lease, "the end of lease 7"),
        (future, "is in the future"),
        (compacted_by_nobody, "nobody asked to compact"),
        (read_of_what_is_compacted, "but 3 was compacted"),
        (missing_revision, "revision 2 is left out"),
        (told_otherwise, "elsewhere"),
    ],
)
def test_invalid_histories_are_violations(spoil: Callable[[Scene], None], fault: str) -> None:
    scene = Scene()
    with pytest.raises(Violation, match=fault):  # noqa: PT012  # some violations surface only at the end
        spoil(scene)
        scene.judge.finish()


def test_deletions_are_rematched_to_requests_after_a_wrong_first_match() -> None:
    scene = Scene()
    scene.act(put(b"k1"))
    narrow = scene.lose(delete(b"k1"), has_effect=False)
    scene.lose(delete(b"k1", b"k3"), has_effect=True)  # the narrow deletion would also match
    scene.act(put(b"k1"))
    scene.act(put(b"k2"))
    scene.take_effect(narrow.request)  # only the narrow deletion leaves k2
    scene.judge.finish()


def test_the_end_time_of_a_lease_is_recorded() -> None:
    scene = Scene()
    scene.act(put(b"l/1", lease=7))
    scene.now = 12.5
    end_lease(scene, b"l/1")
    assert scene.judge.makers.lease_ends == {7: 12.5}


def test_old_revisions_are_forgotten() -> None:
    scene = Scene()
    scene.judge = Judge(lambda: 0.0, kept_revisions=3)
    scene.act(put(b"gone"))
    scene.act(delete(b"gone"))
    for _ in range(5):
        scene.act(put())
    store = scene.judge.store
    assert (store.oldest, store.revision) == (5, 8)
    assert store.keys_between(b"a", b"z") == [b"k"]
    assert [kv.version for revision in (4, 5, 8) if (kv := store.get(b"k", revision))] == [2, 5]
    scene.act(read(revision=4))
    assert scene.judge.counts["answers that came too late to be judged"] == 1
    assert isinstance(store.get(b"k", 5), mvccpb.KeyValue)
