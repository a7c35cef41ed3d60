"""The commands of docs/containers.md under Debian's Docker."""

import json

import pytest

from tests.campaigns.runbooks.page import runbooks
from tests.system.platforms import images
from tests.system.platforms.checks import check_security, check_service, issue_test_certificates, long_scenario
from tests.system.platforms.enclosure import Enclosure

pytestmark = [long_scenario, pytest.mark.timeout(1800)]

MANUAL = {
    heading: commands.replace("podman-compose", "docker compose").replace("podman", "docker")
    for heading, commands in runbooks(["containers"]).items()
}
DAEMON = {
    "data-root": "/var/lib/containers/docker",  # not on the enclosure's overlay
    "default-ulimits": {"nofile": {"Name": "nofile", "Soft": 20_000, "Hard": 20_000}},
}


@pytest.fixture(scope="module")
def host(directory):
    with Enclosure(directory, images.MOUNTS, cgroup_version=1) as enclosure:
        enclosure.write("/etc/docker/daemon.json", json.dumps(DAEMON))
        enclosure.start("dockerd", "dockerd")
        enclosure.wait_for("docker info")
        for archive, tag in zip(images.MOUNTS, ("latest", "nonroot"), strict=True):
            enclosure.run(f"docker load --input {archive}; docker tag localhost/dualmode:{tag} dualmode:{tag}")
        yield enclosure


def test_one_member_becomes_healthy_and_stops_gracefully(host):
    host.run(MANUAL["One member"])
    host.wait_for("docker inspect --format '{{.State.Health.Status}}' dualmode | grep -x healthy")
    assert host.run("docker stop --time 60 dualmode >&2; docker wait dualmode") == "0"


def test_the_compose_cluster_is_secure_and_keeps_its_keys(host):
    addresses = [f"127.0.0.1:{number}2379" for number in (1, 2, 3)]
    host.run(MANUAL["Three members with Compose"])
    check_service(host, addresses)
    issue_test_certificates(host)
    m1 = host.run("docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' dualmode-m1-1")
    check_security(host, addresses[0], f"{m1}:2380")
    host.run("cd conf; docker compose down; docker compose up --detach")
    check_service(host, addresses)
