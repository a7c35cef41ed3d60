"""The real-use workloads vary their keys, mix writes into reads and check the responses."""

from __future__ import annotations

import pytest

from benchmarks.load.result import LoadFailedError
from benchmarks.load.session import READY
from benchmarks.real_use import REQUESTS_PER_PUT, VALUE_BYTES, Requests
from benchmarks.workloads import WORKLOADS


@pytest.mark.parametrize("name", [name for name in WORKLOADS if "lease" not in name])  # Grants are all alike.
def test_requests_rarely_repeat(name: str) -> None:
    """A benchmark must vary its requests, or caches would serve them all. 30,000 is the server's revision."""
    requests = Requests(30_000)
    first_calls = [next(WORKLOADS[name].operation(requests)) for _ in range(40)]
    assert len({request.SerializeToString() for _, request in first_calls}) > 32


def test_every_twentieth_request_of_a_read_workload_is_a_put() -> None:
    """A script yields READY before each operation, then (method, request), and is sent the response.

    It tracks the server's revision, which starts at 30,000 and grows with each Put.
    """
    requests = Requests(30_000)
    script, methods = requests.script(Requests.get, has_puts=True), []
    assert next(script) is READY
    for _ in range(2 * REQUESTS_PER_PUT):
        methods.append(next(script)[0])
        assert script.send(bytes(VALUE_BYTES + 50)) is READY
    assert methods == (["KV/Range"] * 19 + ["KV/Put"]) * 2
    assert requests.revision == 30_002


@pytest.mark.parametrize("size", [30, 2 * VALUE_BYTES])
def test_a_response_of_the_wrong_size_fails_the_run(size: int) -> None:
    """`get` yields a request for one value of VALUE_BYTES, and checks the size of the response that it is sent."""
    operation = Requests(30_000).get()
    next(operation)
    with pytest.raises(LoadFailedError, match=f"returned {size} bytes"):
        operation.send(bytes(size))
