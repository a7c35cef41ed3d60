"""The configuration that users run: three members and a proxy, with mutual TLS and authentication."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.harness.cluster import Cluster
from tests.harness.servers import make_certificates


@contextmanager
def secure_cluster(directory: Path, flags: Callable[[str], Sequence[str]] = lambda name: ()) -> Iterator[Cluster]:
    """Run the members `leader`, `follower` and `third`, and a proxy named `proxy` in front of the follower.

    `flags` returns the extra flags for each of these names. The default client certificate identifies no user.
    """
    tls = make_certificates(directory / "certs").without_user()
    revocation_flag = f"--client-crl-file={tls.write_revocation_list()}"
    with Cluster(directory, ("--bcrypt-cost=4", revocation_flag), tls, has_relays=False, probe="/health") as cluster:
        cluster.start_new(dict.fromkeys(("leader", "follower", "third"), "dualmode"), flags)
        cluster.move_leader("leader")
        cluster.enable_authentication()
        cluster.launch_proxy("proxy", "follower", flags=(revocation_flag, *flags("proxy"))).process.wait_ready()
        yield cluster
