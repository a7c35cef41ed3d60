"""The work of a command grows no faster than the number of users."""

import datetime
from pathlib import Path

from dualmode.commands.setup import founding, outputs
from dualmode.commands.setup.wheels import Wheels
from tests.commands.setup.deployments import HOSTS, write_wheels
from tests.harness.steps import count_steps


def test_each_further_user_takes_the_same_number_of_steps(tmp_path):
    write_wheels(tmp_path / "wheels")
    wheels = Wheels({file.name: file.read_bytes() for file in Path(tmp_path, "wheels").iterdir()})
    deployment = founding.found(HOSTS, datetime.datetime.now(datetime.UTC), proxies=["p1"])
    deployment.update_hosts(())

    def build():
        deployment.complete_revocations()
        outputs.derive(deployment, wheels, {}, {})

    def steps_with_more_users(group):
        for name in (f"{group}{number}" for number in range(8)):
            deployment.user_certificate(name)
            deployment.new_password(name)
        deployment.expose_passwords(deployment.passwords)
        return count_steps(build)

    build()
    first, second, third = map(steps_with_more_users, "abc")
    assert third - second < 1.02 * (second - first)
