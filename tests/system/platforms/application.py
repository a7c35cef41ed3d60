"""An application on the node, which writes and holds a lease until the file `stop` appears, for at most 30 minutes.

It takes a key prefix and the endpoints, and prints the key, the revision and the time of each acknowledged write.
"""

import os
import sys
import time
from contextlib import suppress

import dualmode

TLS = {"ca_file": "tls/ca.pem", "cert_file": "tls/client-root.pem", "key_file": "tls/client-root-key.pem"}


def main(prefix, *endpoints):
    deadline = time.monotonic() + 1800
    with dualmode.Client(*endpoints, timeout=120, **TLS) as client:
        # The TTL outlasts the DNS cache, and then the scenario's checks.
        lease = client.lease(180, keep_alive=False).grant().id
        while time.monotonic() < deadline and not os.path.exists("stop"):
            with suppress(dualmode.EtcdError):
                key = f"{prefix}{time.monotonic_ns()}"
                print(key, client.put(key, "value", lease=lease, timeout=3).revision, time.monotonic(), flush=True)
                client.refresh_lease(lease, timeout=3)
            time.sleep(0.1)


if __name__ == "__main__":
    main(*sys.argv[1:])
