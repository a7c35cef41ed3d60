"""The users and leases that change around a restore, and the invariant that all members keep the same, right ones."""

from __future__ import annotations

from itertools import count
from random import Random
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from tests.campaigns.sim.program.liveness import QUORUM_SECONDS, keep_trying
from tests.campaigns.sim.program.world import World
from tests.campaigns.sim.trace import Violation

_PREFIX: Final = b"leased/"
_RELEASED: Final = _PREFIX + b"released"
#: No lease expires during a round.
_TTL_SECONDS: Final = 36_000
_KEYS: Final = 6


class Authority:
    """One round's lease, its keys and two users. One user is only in the snapshot, and the other only after it."""

    def __init__(self, world: World, rng: Random, number: int) -> None:
        self._world = world
        self._rng = rng
        self._lease = 7_000_000 + number
        self._former, self._later = f"former-{number}", f"later-{number}"
        self._values = count()
        #: The last acknowledged value of each key under the lease, with None for its absence.
        self._acknowledged: dict[bytes, bytes | None] = {}
        #: The failed writes, which may still be applied after a later one.
        self._failed: dict[bytes, list[bytes | None]] = {}

    async def _call(self, method: str, *, url: str = "", **fields: Any) -> Any:
        service, name = method.split("/")
        kind = ("Auth" if service == "Auth" else "") + name
        request, response = getattr(pb, f"{kind}Request")(**fields), getattr(pb, f"{kind}Response")
        async with self._world.client(url or self._rng.choice(self._world.members).url, timeout=1) as client:
            return await client.call(f"/etcdserverpb.{method}", request, response)

    async def _surely(self, method: str, **fields: Any) -> Any:
        async def attempt() -> Any:
            try:
                return await self._call(method, **fields)
            except CallError as error:
                if "already exists" in str(error) or "not found" in str(error):  # An earlier attempt was applied.
                    return None
                raise

        return await keep_trying(f"{method} fails", QUORUM_SECONDS, attempt)

    async def before_snapshot(self) -> None:
        """Create the state that the snapshot is to have."""
        await self._surely("Auth/UserAdd", name=self._former, options={"no_password": True})
        await self._surely("Lease/LeaseGrant", ID=self._lease, TTL=_TTL_SECONDS)
        for key in (_RELEASED, *(b"%b%d" % (_PREFIX, number) for number in range(_KEYS // 2))):
            await self._surely("KV/Put", key=key, value=b"saved", lease=self._lease)
            self._acknowledged[key] = b"saved"

    async def after_snapshot(self) -> None:
        """Take away a user and a leased key that the snapshot has."""
        await self._surely("Auth/UserDelete", name=self._former)
        await self._surely("Auth/UserAdd", name=self._later, options={"no_password": True})
        await self._surely("KV/DeleteRange", key=_RELEASED)
        self._acknowledged[_RELEASED] = None

    async def write(self) -> None:
        """Put or delete a leased key once. Raises CallError and TimeoutError."""
        key = b"%b%d" % (_PREFIX, self._rng.randrange(_KEYS))
        value = None if self._rng.random() < 0.3 else b"%d" % next(self._values)
        self._acknowledged.setdefault(key, None)
        self._failed.setdefault(key, []).append(value)
        if value is None:
            await self._call("KV/DeleteRange", key=key)
        else:
            await self._call("KV/Put", key=key, value=value, lease=self._lease)
        self._acknowledged[key] = self._failed[key].pop()

    async def _users_and_leases(self, url: str) -> tuple[list[str], list[int]]:
        users, leases = await self._surely("Auth/UserList", url=url), await self._surely("Lease/LeaseLeases", url=url)
        return sorted(users.users), sorted(one.ID for one in leases.leases)

    async def check(self, kvs: list[Any], *, is_restored: bool, keeps: bool) -> None:
        """Check the keys on which the members agree, and each member's users and leases. Raises Violation."""
        for _ in range(5):  # A short lease of another client may expire in between.
            found = [await self._users_and_leases(machine.url) for machine in self._world.members]
            if all(one == found[0] for one in found):
                break
        else:
            raise Violation(f"the members have different users or leases: {found}")
        (users, leases), is_replaced = found[0], is_restored and not keeps
        if (self._former in users, self._later in users) != (is_replaced, not is_replaced):
            raise Violation(f"after the restore, the users are {users}")
        if (self._lease in leases) == is_replaced:
            raise Violation(f"the running lease has {'outlasted' if is_replaced else 'ended with'} the restore")
        leased = {kv.key: kv for kv in kvs if kv.key.startswith(_PREFIX)}
        if (_RELEASED in leased) != is_restored or any(kv.lease not in leases for kv in leased.values()):
            raise Violation(f"the leased keys are {leased}, and the leases {leases}")
        held = {key: kv.value for key, kv in leased.items() if kv.lease == self._lease}
        for key, value in self._acknowledged.items():
            if held.get(key) not in (values := [None] if is_replaced else [value, *self._failed.get(key, ())]):
                raise Violation(f"the running lease has {key!r} as {held.get(key)!r}, and not as one of {values}")
        for lease in {self._lease, *(kv.lease for kv in leased.values())}:
            await self._surely("Lease/LeaseRevoke", ID=lease)
