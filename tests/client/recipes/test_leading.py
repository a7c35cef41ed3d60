"""A leader loop runs its function only while it leads, and campaigns again after anything that can pass."""

# ruff: noqa: SIM117 - the outer block checks what the inner one has left

import asyncio
import signal
import subprocess
import sys
import threading

import pytest
import trio

import dualmode
from dualmode import Code, EtcdError, Put
from dualmode.client.core import link
from dualmode.client.drivers.blocking import _ThreadWaiter
from dualmode.client.recipes import keeping, leases
from dualmode.embed.member import wait_until
from tests.client.programs import on_every_driver
from tests.client.recipes.lasting import LONG_TTL, SHORT_TTL, Work, jobs, leaving_nothing, unique
from tests.client.relay import Relay
from tests.embed.examples import service_of
from tests.harness.waiting import sleep, until


@pytest.fixture
def patient_cleanup(monkeypatch):
    """Let a cancelled block wait for its revocation even on a busy machine."""
    for module in (keeping, link):
        monkeypatch.setattr(module, "CLEANUP_SECONDS", 60)


@on_every_driver
def test_one_candidate_leads_and_the_next_begins_only_after_its_function_has_ended(run, url):
    async def program(open_client):
        name, first, second = unique("election"), Work(), Work()

        async def follow(held):
            assert first.ended
            await second(held)

        async def queue_is_full():
            return await client.count(name) == 3

        async with open_client(url) as client, leaving_nothing(client, name):
            async with client.lead(name, "first", first, ttl=LONG_TTL) as leader:
                await until(lambda: first.begun)
                async with client.lead(name, "second", follow, ttl=LONG_TTL) as standby:
                    async with client.lead(name, "third", Work(), ttl=LONG_TTL):
                        await until(queue_is_full)
                    assert (leader.is_leading, standby.is_leading) == (True, False)
                    assert (await client.leader(name)).text == "first"
                    leader.close()
                    await until(lambda: second.begun or standby.is_leading)
                    assert await leader.wait(60)
                assert second.ended == second.begun

    run(program)


@pytest.mark.parametrize("damage", ["key", "lease"])
@on_every_driver
def test_after_a_loss_the_function_stops_and_runs_again_with_a_new_handle(run, url, damage):
    async def program(open_client):
        name, work = unique("election"), Work()
        async with open_client(url) as client, leaving_nothing(client, name):
            async with client.lead(name, "a", work, ttl=LONG_TTL):
                await until(lambda: work.begun)
                old, revision = work.begun[0], work.begun[0].revision
                condition_while_leading = old.condition
                await (client.delete(old.key) if damage == "key" else client.revoke_lease(old.lease))
                assert not await client.transact(condition_while_leading)
                await until(lambda: len(work.begun) == 2)
                assert work.ended == [old]
                assert not old.is_held
                assert not await client.transact(old.condition)
                assert await client.transact(work.begun[1].condition)
                assert work.begun[1].revision > revision

    run(program)


@pytest.mark.slow
@on_every_driver
def test_a_partitioned_leader_is_stopped_while_its_lease_has_time_left_and_leads_again(run, url):
    async def program(open_client):
        name, work = unique("election"), Work()

        async def is_vacant():
            key, is_held = await direct.leader(name), work.begun[-1].is_held
            assert key or not is_held
            return not key

        with Relay(url) as relay:
            async with open_client(url) as direct, open_client(relay.url) as client:
                async with client.lead(name, "a", work, ttl=SHORT_TTL) as loop:
                    await until(lambda: work.begun)
                    relay.is_partitioned = True
                    await until(is_vacant)
                    await until(lambda: work.ended == work.begun)
                    relay.is_partitioned = False
                    await until(lambda: loop.is_leading and work.ended != work.begun)

    run(program)


@pytest.mark.slow
@on_every_driver
def test_the_function_is_stopped_by_the_clock_with_a_fifth_of_the_ttl_left(run, shared_member, monkeypatch):
    """The lease's clock jumps, as after a suspension. The function may still write while it stops."""

    async def program(open_client):
        work, written = Work(), []
        async with open_client(shared_member.url) as client:

            async def function(held):
                try:
                    await work(held)
                finally:
                    written.append(held.lease.is_alive)

            async with client.lead(unique("election"), "a", function, ttl=10_000):
                await until(lambda: work.begun)
                clock = leases.now
                monkeypatch.setattr(leases, "now", lambda: clock() + 7_900)
                assert work.begun[0].is_held
                monkeypatch.setattr(leases, "now", lambda: clock() + 8_000)
                assert not work.begun[0].is_held
                await until(lambda: written)
                assert written[0]

    run(program)


@pytest.mark.parametrize(
    "ending",
    [None, EtcdError(Code.UNAVAILABLE, "down"), ExceptionGroup("", [dualmode.CompactedError()]), "unnoticed loss"],
    ids=["return", "outage", "compaction in a group", "unnoticed loss"],
)
@on_every_driver
def test_a_function_that_ends_for_a_passing_reason_runs_again(run, shared_member, ending):
    async def program(open_client):
        name, revisions = unique("election"), []

        async def function(held):
            revisions.append(held.revision)
            if ending == "unnoticed loss":
                await client.delete(held.key)
                await held.proclaim("b")
            elif ending:
                raise ending

        async with open_client(shared_member.url) as client, leaving_nothing(client, name):
            async with client.lead(name, "a", function, ttl=LONG_TTL):
                await until(lambda: len(set(revisions)) > 1)

    run(program)


@pytest.mark.parametrize("error", [KeyError("own"), EtcdError(Code.PERMISSION_DENIED, "own"), SystemExit("own")])
@on_every_driver
def test_the_functions_own_error_ends_the_loop_and_is_raised(run, shared_member, error, caplog):
    async def program(open_client):
        name = unique("election")

        async def function(held):
            raise error

        async with open_client(shared_member.url) as client:
            async with leaving_nothing(client, name):
                loop = await client.lead(name, "a", function, ttl=LONG_TTL).__aenter__()
                with pytest.raises(type(error), match="own"):
                    await loop.wait(60)
            with pytest.raises(type(error), match="own"):
                assert not loop.is_leading
            with pytest.raises(type(error), match="own"):
                await loop.__aexit__(None)

    run(program)
    assert "has stopped" in caplog.text


def test_a_blocking_function_is_signalled_and_can_write_until_it_returns(url):
    name, began = unique("election"), threading.Event()
    with dualmode.Client(url) as client:

        def function(held):
            began.set()
            while not held.wait_lost(0.01):
                assert isinstance(held, dualmode.Hold)
            assert not held.is_held
            client.transact(held.condition, then=[Put(f"{name}-state", "saved")])

        with client.lead(name, "a", function, ttl=LONG_TTL):
            assert began.wait(60)
        assert client.delete(f"{name}-state").deleted == 1


def test_functions_that_would_not_run_are_refused():
    def generator(held):
        yield

    for function in (asyncio.sleep, generator, "value"):
        with pytest.raises(TypeError, match="function"):
            dualmode.Client().lead("election", "a", function)


@pytest.mark.slow
def test_a_program_without_logging_is_told_why_it_cannot_campaign():
    with dualmode.Member() as member:
        member.kill()
        program = (
            f"import dualmode\nwith dualmode.Client({member.url!r}).lead('a', 'b', print, ttl={SHORT_TTL}) as loop:\n"
            "    loop.wait(20)"
        )
        with subprocess.Popen([sys.executable, "-c", program], stderr=subprocess.PIPE, text=True) as process:
            line = process.stderr.readline()
            process.kill()
    assert "the leader loop of 'a'" in line


def test_closing_the_client_stops_the_function(shared_member):
    began = threading.Event()
    with shared_member.client() as client:
        with client.lead(unique("election"), "a", lambda held: (began.set(), held.wait_lost())) as loop:
            assert began.wait(60)
            client.close()
            assert loop.wait(60)


@pytest.mark.slow
@pytest.mark.parametrize("library", ["asyncio", "trio"])
def test_a_cancellation_at_any_point_leaves_nothing(shared_member, library, patient_cleanup):
    """The blocks are cancelled later and later, until the function has run."""

    async def serve(client, name, work):
        async with client.register(name, "up", ttl=LONG_TTL), client.lead(name, "a", work, ttl=LONG_TTL):
            await sleep(LONG_TTL)

    async def program():
        name, work, seconds = unique("service"), Work(), 0.0001
        async with shared_member.async_client() as client:
            while not work.begun:
                async with leaving_nothing(client, name):
                    if library == "trio":
                        with trio.move_on_after(seconds):
                            await serve(client, name, work)
                    else:
                        with pytest.raises(TimeoutError):
                            await asyncio.wait_for(serve(client, name, work), seconds)
                    assert work.ended == work.begun
                seconds *= 1.3

    trio.run(program) if library == "trio" else asyncio.run(program())


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*was never started")  # The earliest interrupts precede the block.
def test_a_keyboard_interrupt_at_any_point_of_the_wait_leaves_nothing(shared_member, patient_cleanup):
    """This varies how far the jobs have come. test_interrupted_blocks.py varies where the program's thread is."""

    def interrupt_if_waiting(number, frame):
        if frame.f_code is _ThreadWaiter.block.__code__:
            raise KeyboardInterrupt
        signal.setitimer(signal.ITIMER_REAL, 0.001)

    name, calls, seconds, before = unique("service"), [], 0.0002, jobs()
    handler = signal.signal(signal.SIGALRM, interrupt_if_waiting)

    def serve():
        registration = client.register(name, "up", ttl=LONG_TTL)
        loop = client.lead(name, "a", lambda held: calls.append(held.wait_lost()), ttl=LONG_TTL)
        signal.setitimer(signal.ITIMER_REAL, seconds)
        with registration, loop:
            loop.wait()

    try:
        with shared_member.client() as client:
            known = set(client.leases())
            while not calls:
                with pytest.raises(KeyboardInterrupt):
                    serve()
                wait_until(lambda: jobs() <= before, 60, "the threads end")
                assert (client.count(name), set(client.leases()) - known) == (0, set())
                seconds *= 1.2
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, handler)


@on_every_driver
def test_an_observer_can_be_told_when_there_is_no_leader(run, url):
    async def program(open_client):
        name = unique("election")
        async with open_client(url) as client, client.observe(name, vacancies=True) as leaders:
            for value in "ab":
                async with client.campaign(name, value):
                    pass
            seen = [await leaders.next(60) for _ in range(5)]
        assert [(bool(one), one.text) for one in seen] == [(bool(text), text) for text in ("", "a", "", "b", "")]

    run(program)


@pytest.mark.slow
def test_the_guides_leader_works_and_hands_over_at_sigterm(shared_member):
    example = service_of("docs/python-locks.md", shared_member.url)
    command = [sys.executable, "-c", example.source.replace("ttl=10", f"ttl={LONG_TTL}")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as service, shared_member.client() as client:
        try:
            wait_until(lambda: client.get("clock"), 60, "the leader writes")
        finally:
            service.terminate()
        assert (service.communicate(timeout=60)[0], service.returncode) == (example.output, 0)
        wait_until(lambda: not client.leader("leaders/clock"), 60, "it has left")
