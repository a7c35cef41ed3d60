"""Clients that hold leases. An attached key must exist while its lease is alive, and disappear afterwards."""

from __future__ import annotations

import math
import random
import threading
import time
from typing import Any, Final

import grpc

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from tests.judge.calls import CallFailedError, ask
from tests.judge.clientv3 import ClientV3
from tests.judge.linearizability import Judge
from tests.judge.makers import LEASED
from tests.judge.operations import Ending
from tests.judge.watches import Requests
from tests.sim.trace import Violation

_TIMEOUT_SECONDS: Final = 3.0
#: The time allowed for expiry. It is long because every new leader resets the TTLs.
_END_SECONDS: Final = 600.0


class Holder:
    """A client that holds one lease after another."""

    def __init__(self, judge: Judge, targets: list[str], dice: random.Random) -> None:
        self._judge = judge
        self._v3 = ClientV3(targets)
        self._dice = dice
        #: The abandoned leases, each with the time until which it is guaranteed to be alive.
        self._left: dict[int, float] = {}

    def run(self, is_over: threading.Event) -> None:
        """Run until `is_over` is set."""
        while not is_over.wait(self._dice.uniform(0.0, 1.0)):
            self._hold(is_over)
            self.check()
        self._v3.close()

    def _hold(self, is_over: threading.Event) -> None:
        asked_at = time.monotonic()
        try:
            granted = self._v3.call(pb.LeaseGrantRequest(TTL=self._dice.choice((1, 2, 4))), _TIMEOUT_SECONDS)
        except CallFailedError:
            return
        alive_until = asked_at + granted.TTL
        if not self._hang_key(granted.ID, alive_until):
            return
        self._left[granted.ID] = self._keep(granted.ID, alive_until, is_over)
        if self._dice.random() < 0.3:
            self._left[granted.ID] = -math.inf
            self._revoke(granted.ID)

    def check(self) -> bool:
        """Check the abandoned leases, and return whether all have expired."""
        for lease, alive_until in list(self._left.items()):
            ended_at = self._judge.makers.lease_ends.pop(lease, None)
            if ended_at is not None:
                if ended_at < alive_until:
                    raise Violation(f"lease {lease:x} ended {alive_until - ended_at:.3f} s before its time")
                del self._left[lease]
                self._judge.counts["leases"] += 1
            elif time.monotonic() > alive_until + _END_SECONDS and alive_until > 0:
                raise Violation(f"lease {lease:x} has not ended {_END_SECONDS:g} s after its time")
        return not self._left

    def _hang_key(self, lease: int, alive_until: float) -> bool:
        key = LEASED + b"%x" % lease

        def draw(number: int) -> Any:
            return pb.PutRequest(key=key, value=b"%d lease" % number, lease=lease)

        operation = ask(self._judge, lambda request: self._v3.call(request, _TIMEOUT_SECONDS), draw)
        if errors.LEASE_NOT_FOUND.message in operation.message and time.monotonic() < alive_until:
            raise Violation(f"{operation}, which should live for {alive_until - time.monotonic():.3f} s more")
        return operation.ending is Ending.DONE

    def _keep(self, lease: int, alive_until: float, is_over: threading.Event) -> float:
        """Keep a lease alive for a while, and return the time until which it is guaranteed to be alive."""
        give_up_at = time.monotonic() + self._dice.choice((0.0, 2.0, 6.0))
        while time.monotonic() < give_up_at and not is_over.is_set():
            requests, asked_at = Requests(pb.LeaseKeepAliveRequest(ID=lease)), time.monotonic()
            call = self._v3.keep_alive(iter(requests), timeout=_TIMEOUT_SECONDS, wait_for_ready=True)
            try:
                for response in call:
                    if response.TTL <= 0:
                        if time.monotonic() < alive_until:
                            raise Violation(f"lease {lease:x} is said to be over before its time")
                        return alive_until
                    alive_until = max(alive_until, asked_at + response.TTL)
                    if is_over.wait(0.3) or time.monotonic() > give_up_at:
                        break
                    asked_at = time.monotonic()
                    requests.send(pb.LeaseKeepAliveRequest(ID=lease))
            except grpc.RpcError:
                continue
            finally:
                call.cancel()
                requests.close()
        return alive_until

    def _revoke(self, lease: int) -> None:
        try:
            self._v3.call(pb.LeaseRevokeRequest(ID=lease), _TIMEOUT_SECONDS)
        except CallFailedError:
            return
