"""A proxy or gateway process, dualmode's or etcd's, in front of members."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Self

from tests.interop.processes import ServerProcess, free_port, is_http_ok


class ProxyProcess:
    """A process on a free port, which replaces `OWN` in its command. It is ready when it serves `path`."""

    def __init__(self, command: list[str], directory: Path, path: str, context: ssl.SSLContext | None = None) -> None:
        port = self.port = free_port()
        self.target = f"127.0.0.1:{port}"
        self.process = ServerProcess(
            f"proxy-{port}",
            [part.replace("OWN", self.target) for part in command],
            directory,
            lambda: is_http_ok("127.0.0.1", port, path, context),
        )

    def __enter__(self) -> Self:
        self.process.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.process.stop()
