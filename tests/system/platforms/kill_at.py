"""Run a Python program, and kill it just before its Nth change: `kill_at.py N PROGRAM ARGUMENT...`.

A kill after a random time would almost always hit the same long wait.
"""

import itertools
import os
import runpy
import signal
import sys

CHANGES = ("os.rename", "os.symlink", "subprocess.Popen")


def main():
    last, numbers = int(sys.argv[1]), itertools.count(1)
    del sys.argv[:2]

    def audit(event, arguments):
        is_call = event == "http.client.send" and arguments[1].startswith(b"POST") and b"/list " not in arguments[1]
        is_query = event == "subprocess.Popen" and "show" in arguments[1]
        if (is_call or (event in CHANGES and not is_query)) and next(numbers) == last:
            print("killed before", event, str(arguments[1])[:100], file=sys.stderr, flush=True)
            os.kill(os.getpid(), signal.SIGKILL)

    sys.addaudithook(audit)
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
