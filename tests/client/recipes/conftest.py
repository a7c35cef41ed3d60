"""A record of the requests that a client makes."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

import pytest

import dualmode


class Requests(list[str]):
    """The names of the methods that a client has called, if it has this object as its `trace`."""

    def __call__(self, call: dualmode.Call) -> AbstractContextManager[None]:
        self.append(call.method.rpartition("/")[2])
        return nullcontext()


@pytest.fixture
def requests() -> Requests:
    return Requests()
