"""What applications and the operator have in common: supervised processes and root's certificate."""

from __future__ import annotations

from functools import cache

from tests.campaigns.comparison.site import Site
from tests.harness.processes import ServerProcess
from tests.harness.servers import Certificates


@cache
def root_certificates(site: Site) -> Certificates:
    """Return the site's certificates, with a client certificate that identifies root."""
    return site.cluster.tls.for_user("root")


class Supervised(ServerProcess):
    """A process that logs to NAME.log in the site's directory, and can be started again after it has exited."""

    def __init__(self, site: Site, name: str, command: list[str]) -> None:
        command = [*site.program.application_wrapper, *command]
        super().__init__(name, command, site.cluster.directory, is_ready=lambda: True)

    def keep_running(self) -> None:
        """Start the process unless it is running."""
        if not self.is_alive:
            self.kill()
            self.launch()
