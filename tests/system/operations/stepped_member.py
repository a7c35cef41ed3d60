"""A member that kills itself, or waits, at a step of a transfer. The file `STEP_FILE` beside its data names the step.

python -m tests.system.operations.stepped_member member OPTIONS
"""

import os
import signal
import sys
import time
from pathlib import Path

from dualmode.main import console
from dualmode.member.directory import store_directories
from dualmode.member.snapshots import receiver, sender, store_files
from dualmode.storage import file_archive
from dualmode.storage.file_archive import Unpacker

STEP_FILE = "{}.step"
#: Each step precedes a call of this function.
SENDER_STEPS = {
    "linked": (store_files, "read_image"),
    "sending": (file_archive, "extend_crc"),
    "sent": (sender.Source, "close"),
}
RECEIVER_STEPS = {
    "receiving": (Unpacker, "write"),
    "received": (Unpacker, "finish"),
    "synced": (store_files, "adopt"),
    "opened": (store_files, "verify_rows"),
    "verified": (receiver, "sync_directory"),
    "logged": (store_directories, "take"),
    "installed": (receiver, "_close_and_delete"),
}


def reach(step):
    [data_dir] = [word.partition("=")[2] for word in sys.argv if word.startswith("--data-dir=")]
    path = Path(STEP_FILE.format(data_dir))
    if path.exists() and path.read_text() == f"kill {step}":
        path.unlink()
        os.kill(os.getpid(), signal.SIGKILL)
    while path.exists() and path.read_text() == f"wait {step}":  # The test overwrites the file to end this.
        time.sleep(0.05)


def intercept(step, owner, name):
    function = getattr(owner, name)
    setattr(owner, name, lambda *arguments: reach(step) or function(*arguments))


if __name__ == "__main__":
    for step, (owner, name) in (SENDER_STEPS | RECEIVER_STEPS).items():
        intercept(step, owner, name)
    console()
