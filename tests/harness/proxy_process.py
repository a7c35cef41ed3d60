"""A proxy or gateway process, dualmode's or etcd's, in front of members."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Self

from tests.harness.processes import ServerProcess, free_port, is_http_ok
from tests.harness.servers import DUALMODE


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


class DualmodeProxy(ProxyProcess):
    """A `dualmode proxy` process, configured with flags."""

    def __init__(self, directory: Path, *flags: str) -> None:
        listen_flag = "--listen-client-urls=http://OWN"
        super().__init__(
            [*DUALMODE, "proxy", listen_flag, f"--data-dir={directory / 'p.proxy'}", *flags], directory, "/version"
        )

    def has_logged(self, text: str) -> bool:
        """Return whether the log contains `text`."""
        return text in self.process.log_path.read_text(errors="replace")
