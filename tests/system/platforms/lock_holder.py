"""An application that holds a lock and writes, until the file `stop` appears in its directory, for at most an hour.

It takes the directory from `dualmode setup user`, and prints each write's key and duration, or what went wrong.
"""

import itertools
import os
import sys
import time

import dualmode

ENDPOINTS = [f"https://m{number}:2379" for number in (1, 2, 3)]


def main(directory):
    os.chdir(directory)
    deadline = time.monotonic() + 3600
    files = {"ca_file": "ca.pem", "cert_file": "client.pem", "key_file": "client-key.pem"}
    with dualmode.Client(*ENDPOINTS, timeout=30, **files) as client, client.lock("billing/lock", ttl=10) as lock:
        for number in itertools.count():
            if os.path.exists("stop") or time.monotonic() > deadline:
                break
            key, began_at = f"billing/{os.getpid()}-{time.time_ns()}-{number}", time.monotonic()
            while time.monotonic() < began_at + 60:
                try:
                    client.put(key, "value")
                    break
                except dualmode.EtcdError as error:
                    print("retry", time.strftime("%T"), error, flush=True)
                    time.sleep(0.05)
            print(
                "wrote" if lock.is_held else "lost", key, time.monotonic() - began_at, time.strftime("%T"), flush=True
            )
            time.sleep(0.1)
    print("stopped", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
