"""The image's health check: `python -m dualmode.container.health [PORT]`.

It requests /readyz on a Unix socket that the entry point adds to the server's metrics listeners, so it needs no
address, certificate or password. With PORT, it uses that port on loopback, such as a backup job's. It runs every few
seconds, and therefore imports as little as possible.
"""

import os
import socket
import sys

_TIMEOUT_SECONDS = 10
_MAX_RESPONSE_BYTES = 65_536


def socket_path() -> str:
    """Return the path of this container's health socket. Raises OSError if /proc is not mounted."""
    # /dev/shm is writable even if the root file system is not, but the containers of a pod share it.
    return f"/dev/shm/dualmode-{os.stat('/proc/self/ns/mnt').st_ino}.sock"  # noqa: S108


def main(port: str = "") -> int:
    """Print the server's readiness, and return 0 if it is ready and 1 otherwise."""
    try:
        with socket.socket(socket.AF_INET if port else socket.AF_UNIX) as connection:
            connection.settimeout(_TIMEOUT_SECONDS)
            connection.connect(("127.0.0.1", int(port)) if port else socket_path())
            connection.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            response = connection.makefile("rb").read(_MAX_RESPONSE_BYTES)
    except FileNotFoundError:  # The container runs a tool, several workers or another entry point.
        os.execv(sys.executable, [sys.executable, "-m", "dualmode", "ctl", "endpoint", "health"])  # noqa: S606
    except OSError as error:
        print(f"the server does not respond: {error}")
        return 1
    print(response.partition(b"\r\n\r\n")[2].decode(errors="replace").strip())
    return 0 if response.startswith((b"HTTP/1.1 200 ", b"HTTP/1.0 200 ")) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
