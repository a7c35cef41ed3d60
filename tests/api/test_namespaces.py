"""Message classes are created once and completely, even under concurrent access."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

#: Uses pure-Python protobuf, as on free-threaded Python, where creating classes is slow.
PROGRAM = """
import sys, threading
from dualmode.api import etcdserverpb
sys.setswitchinterval(1e-6)
barrier = threading.Barrier(8)
errors = []

def make():
    barrier.wait()
    try:
        put = etcdserverpb.RequestOp(request_put=etcdserverpb.PutRequest(key=b"a"))
        request = etcdserverpb.TxnRequest(success=[put])
        assert request.success[0].request_put.key == b"a"
    except Exception as error:
        errors.append(repr(error))

threads = [threading.Thread(target=make) for _ in range(8)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
print(errors)
"""


@pytest.mark.slow
def test_lazily_created_message_classes_work_when_threads_first_use_them_concurrently() -> None:
    """PROGRAM builds the same messages in 8 threads at once, and prints the list of their exceptions."""
    environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    for _ in range(3):
        result = subprocess.run(
            [sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True, timeout=60
        )
        assert (result.stdout, result.returncode) == ("[]\n", 0), result.stderr
