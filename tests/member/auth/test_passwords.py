"""Password hashing: its threads, its limits, and the cache of verified passwords."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import bcrypt
import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.auth.password_queue import BCRYPT_THREADS, PasswordQueue
from dualmode.member.auth.passwords import Passwords, VerifiedPasswords, hash_now
from tests.harness.waiting import until

COST = 4
KEY = b"k" * 32


@pytest.fixture
def passwords() -> Passwords:
    return Passwords(COST, VerifiedPasswords(KEY))


async def test_hashes_use_the_go_bcrypt_format(passwords: Passwords) -> None:
    hashed = await passwords.hash("secret")
    assert hashed.startswith(b"$2a$04$")
    assert bcrypt.checkpw(b"secret", hashed)
    assert await passwords.matches("secret", hashed)
    assert not await passwords.matches("Secret", hashed)


@pytest.mark.parametrize("password", ["", "\0", "a\0b", "\u20ac", "x" * 72])
async def test_any_password_within_the_length_limit_round_trips(passwords: Passwords, password: str) -> None:
    hashed = await passwords.hash(password)
    assert await passwords.matches(password, hashed)
    assert not await passwords.matches(password[:-1] + "!", hashed)


async def test_a_hash_generated_by_go_is_accepted() -> None:
    """golang.org/x/crypto/bcrypt writes hashes with the 2a prefix."""
    assert await Passwords(COST, VerifiedPasswords(KEY)).matches(
        "allmine", b"$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga"
    )


async def test_an_overlong_password_cannot_be_set_but_can_be_verified(passwords: Passwords) -> None:
    """bcrypt ignores the excess, so a password that another server accepted is compared only up to the limit."""
    with pytest.raises(RpcError) as caught:
        await passwords.hash("x" * 73)
    assert caught.value == errors.PASSWORD_TOO_LONG
    with pytest.raises(RpcError):
        await passwords.hash("\u20ac" * 25)
    assert await passwords.matches("x" * 100, hash_now("x" * 72, COST))


@pytest.mark.parametrize("stored", [b"", b"hash", b"$2a$04$", b"$9z$04$" + b"a" * 53, b"\xff" * 60])
async def test_a_stored_value_that_is_not_a_bcrypt_hash_matches_no_password(
    passwords: Passwords, stored: bytes
) -> None:
    for password in ("", "hash"):
        assert not await passwords.matches(password, stored)


async def test_a_correct_password_runs_bcrypt_only_once() -> None:
    hashed = hash_now("secret", COST)
    checked: list[bytes] = []

    def check(password: bytes, stored: bytes) -> bool:
        checked.append(password)
        return password == b"secret"

    passwords = Passwords(COST, VerifiedPasswords(KEY), matches_now=check)
    for password, is_correct in (("wrong", False), ("secret", True), ("secret", True), ("wrong", False)):
        assert await passwords.matches(password, hashed) is is_correct
    assert checked == [b"wrong", b"secret", b"wrong"], "a wrong password is never cached"
    await passwords.matches("secret", hash_now("secret", COST))
    assert len(checked) == 4, "a new hash of the same password is verified again"


async def test_hashing_does_not_block_the_loop_and_its_queue_is_bounded() -> None:
    """Logins occupy all bcrypt threads, 3 more wait in the queue, and the remaining 2 are refused."""
    release = trio.Event()

    def slow(password: bytes, stored: bytes) -> bool:
        trio.from_thread.run(release.wait)
        return True

    passwords = Passwords(COST, VerifiedPasswords(KEY), PasswordQueue(per_client=3), matches_now=slow)
    refusals: list[RpcError] = []
    results: list[bool] = []

    async def log_in(number: int) -> None:
        try:
            results.append(await passwords.matches(str(number), b"hash"))
        except RpcError as error:
            refusals.append(error)

    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            for number in range(BCRYPT_THREADS + 5):
                nursery.start_soon(log_in, number)
            while len(refusals) < 2:
                await trio.lowlevel.checkpoint()
            release.set()
    assert refusals == [errors.TOO_MANY_REQUESTS] * 2
    assert results == [True] * (BCRYPT_THREADS + 3)


class Logins:
    """Logins of a user whose password is cached. Each bcrypt check lasts until `finish` allows it to end."""

    def __init__(self, nursery: trio.Nursery, queue: PasswordQueue) -> None:
        verified = VerifiedPasswords(KEY)
        verified.add(b"right", b"hash")
        self._passwords = Passwords(COST, verified, queue, self._check)
        self._nursery = nursery
        self._may_end = trio.Semaphore(0)
        self.results: list[tuple[str, object]] = []

    def _check(self, password: bytes, hashed: bytes) -> bool:
        trio.from_thread.run(self._wait)
        return False

    async def _wait(self) -> None:
        with trio.CancelScope(shield=True):
            await self._may_end.acquire()

    async def start(self, password: str, count: int = 1, client: str = "a", user: str = "") -> trio.CancelScope:
        """Start logins, and return a scope that cancels them."""
        scope = await self._nursery.start(self._run, password, count, client, user)
        await trio.testing.wait_all_tasks_blocked()
        return scope

    async def _run(self, password: str, count: int, client: str, user: str, task_status: trio.TaskStatus) -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(self._log_in, password, client, user)
            task_status.started(nursery.cancel_scope)

    async def _log_in(self, password: str, client: str, user: str) -> None:
        try:
            self.results.append((password, await self._passwords.matches(password, b"hash", client, user)))
        except RpcError as error:
            self.results.append((password, error))

    def finish(self, checks: int) -> None:
        """Let this many bcrypt checks finish."""
        for _ in range(checks):
            self._may_end.release()


@asynccontextmanager
async def running_logins(**limits: int) -> AsyncIterator[Logins]:
    """Yield `Logins` with these queue limits, and let all checks finish afterwards."""
    async with trio.open_nursery() as nursery:
        logins = Logins(nursery, PasswordQueue(**limits))
        try:
            yield logins
        finally:
            logins.finish(100)


@pytest.mark.parametrize(("limits", "client"), [({"per_client": 3}, "a"), ({"in_all": 3}, "b")])
async def test_a_full_bcrypt_queue_refuses_right_and_wrong_passwords_alike(limits: dict[str, int], client: str) -> None:
    """Client "a" fills the threads and the queue. "right" is already cached as correct, but gets no shortcut."""
    async with running_logins(**limits) as logins:
        await logins.start("early", BCRYPT_THREADS + 3)
        await logins.start("wrong", client=client)
        await logins.start("right", client=client)
        assert logins.results == [("wrong", errors.TOO_MANY_REQUESTS), ("right", errors.TOO_MANY_REQUESTS)]


async def test_cancelled_logins_hold_their_bcrypt_threads_until_the_checks_finish() -> None:
    """The checks block until the `with` block ends. Until then, even the cached password "right" waits for a thread."""
    async with running_logins() as logins:
        (await logins.start("wrong", BCRYPT_THREADS)).cancel()
        await logins.start("right")
        assert logins.results == []
    assert ("right", True) in logins.results


async def test_a_client_that_fills_its_queue_delays_another_client_by_one_bcrypt_check() -> None:
    """The queue alternates between clients, so "b" is served before the 20 logins queued by the default client."""
    async with running_logins(per_client=20) as logins:
        await logins.start("wrong", BCRYPT_THREADS + 20)
        await logins.start("right", client="b")
        logins.finish(1)  # let one bcrypt check end
        await until(lambda: len(logins.results) == 2)
        assert logins.results == [("wrong", False), ("right", True)]


async def test_guesses_for_one_user_delay_another_user_at_the_same_address_by_one_bcrypt_check() -> None:
    async with running_logins(per_client=32) as logins:
        await logins.start("wrong", BCRYPT_THREADS + 32, user="alice")
        await logins.start("right", user="alice")
        await logins.start("right", user="bob")
        assert logins.results == [("right", errors.TOO_MANY_REQUESTS)], "a cached password still waits for a thread"
        logins.finish(1)  # let one bcrypt check end
        await until(lambda: len(logins.results) == 3)
        assert logins.results[1:] == [("wrong", False), ("right", True)]


async def test_many_user_names_do_not_let_one_address_fill_the_queue() -> None:
    """One address may queue 48 logins: its limit of 32, plus a reserve of 16 for users with few logins queued."""
    async with running_logins(per_client=32, in_all=64) as logins:
        for number in range(70):
            await logins.start("wrong", user=str(number))
        await logins.start("right", client="b")
        assert logins.results == [("wrong", errors.TOO_MANY_REQUESTS)] * (70 - BCRYPT_THREADS - 48)


async def test_a_burst_of_cached_logins_is_not_refused() -> None:
    """The password "right" is already cached as correct, so its 50 logins do not fill the queue of 3."""
    async with running_logins(per_client=3) as logins:
        await logins.start("right", 50)
        assert logins.results == [("right", True)] * 50


# --- The cache of verified passwords -----------------------------------------------------------------------------


def test_the_cache_matches_only_added_pairs() -> None:
    verified = VerifiedPasswords(KEY)
    verified.add(b"secret", b"hash-1")
    assert verified.knows(b"secret", b"hash-1")
    assert not verified.knows(b"secre", b"hash-1")
    assert not verified.knows(b"secret", b"hash-2")
    assert not verified.knows(b"", b"hash-1secret")


def test_the_cache_stores_no_password_or_unkeyed_hash() -> None:
    first, second = VerifiedPasswords(KEY), VerifiedPasswords(b"o" * 32)
    for verified in (first, second):
        verified.add(b"secret", b"hash")
    assert first._digests != second._digests
    assert b"secret" not in b"".join(first._digests.values())


def test_the_cache_evicts_the_least_recently_used_entry() -> None:
    verified = VerifiedPasswords(KEY, most=2)
    verified.add(b"a", b"1")
    verified.add(b"b", b"2")
    verified.knows(b"a", b"1")
    verified.add(b"c", b"3")
    assert [verified.knows(*pair) for pair in ((b"a", b"1"), (b"b", b"2"), (b"c", b"3"))] == [True, False, True]
