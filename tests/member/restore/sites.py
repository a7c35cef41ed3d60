"""A single member with a snapshot to restore."""

import json

import httpx

from tests.harness.grpc_client import Client
from tests.member.restore.commands import run

GOOD, BAD = {"a": "good"}, {"a": "bad", "b": "bad"}


class Site:
    """A member, and a snapshot file of its state `GOOD`."""

    def __init__(self, member, client, directory):
        self.member, self.client, self.data_dir, self.file = member, client, directory / "data", directory / "good.db"

    def run(self, *words, status=0):
        return run(*words, "--endpoints", self.member.url, status=status)

    def restore(self, *flags, status=0):
        return self.run("restore", self.file, *flags, status=status)

    def put(self, keys):
        for key, value in keys.items():
            self.client.Put(key=key.encode(), value=value.encode())

    def restart(self):
        self.member.kill()
        self.member.start()
        self.client.close()
        self.client = Client(f"{self.member.host}:{self.member.port}")

    def findings(self):
        found = httpx.get(f"{self.member.url}/status/diagnosis", trust_env=False).json()["findings"]
        return {one["problem"]: one for one in found}

    def marker(self):
        return json.loads((self.data_dir / "member" / "dualmode.json").read_text())["format"]


def enable_authentication(client, password):
    client.UserAdd(name="root", password=password)
    client.UserGrantRole(user="root", role="root")
    client.UserAdd(name="app", password="app")
    client.AuthEnable()
    client.log_in("root", password)
