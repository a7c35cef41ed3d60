"""Finds a proxy's worker processes."""

from __future__ import annotations

import json

from tests.harness.servers import Server
from tests.harness.waiting import eventually


def worker_pids(proxy: Server, count: int) -> list[int]:
    """Wait until `count` workers have become ready, and return their process IDs in that order."""

    def ready() -> list[int]:
        lines = [line for line in proxy.process.log_path.read_text().splitlines() if "worker is ready" in line]
        return [json.loads(line)["pid"] for line in lines] if len(lines) >= count else []

    return list(eventually(ready, f"{count} workers are ready"))
