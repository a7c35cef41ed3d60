"""Running commands in the image that `make image` has unpacked, without a container runtime. This needs root."""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path


class Image:
    """An image's file system and configuration."""

    def __init__(self, directory: Path) -> None:
        self.root = directory / "root"
        self.config = json.loads((directory / "config.json").read_text())
        self.variables = dict(entry.split("=", 1) for entry in self.config["Env"])

    @property
    def own_user(self) -> tuple[int, int]:
        """The user ID and group ID of the image's USER."""
        accounts = (line.split(":") for line in (self.root / "etc/passwd").read_text().splitlines())
        return next((int(fields[2]), int(fields[3])) for fields in accounts if fields[0] == self.config["User"])

    def script(
        self, words: Sequence[str], user: tuple[int, int], mounts: Mapping[str, Path], read_only: Collection[str] = ()
    ) -> str:
        """Return a script for a new mount namespace that runs `words` with a read-only root and no capabilities."""
        root = shlex.quote(str(self.root))
        steps = [f"mount --bind {root} {root}", f"cd {root}", "mount -t proc none proc", "mount --rbind /dev dev"]
        steps += [f"touch .{path}; mount --bind {path} .{path}" for path in ("/etc/hosts", "/etc/resolv.conf")]
        for path, source in mounts.items():
            steps += [f"mkdir -p .{path}", f"mount --bind {shlex.quote(str(source))} .{path}"]
        steps += [f"mount -o remount,bind,ro {root}{path}" for path in (*read_only, "")]
        identity = "--reuid={} --regid={} --clear-groups".format(*user)
        steps.append(f"exec chroot . setpriv {identity} --no-new-privs --bounding-set=-all {shlex.join(words)}")
        return "\n".join(steps)


def image_under_test() -> Image | None:
    """Return the image in the directory that TEST_IMAGE names, or None if it is not set."""
    directory = os.environ.get("TEST_IMAGE")
    return Image(Path(directory)) if directory else None
