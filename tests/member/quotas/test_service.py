"""The usage of a prefix is reported only to users who may read all of its keys."""

from base64 import b64decode

import httpx

import dualmode
from tests.harness.processes import free_port


def test_a_user_sees_the_usage_of_only_the_prefixes_that_it_may_read():
    quotas = {"": 100, "a/": 10, "a/b/": 10, "z/": 10}
    # The prefix and the access that each user is granted, and the quotas that the user then sees.
    users = {
        "all": ("", "read", ["", "a/", "a/b/", "z/"]),
        "outer": ("a/", "read", ["a/", "a/b/"]),
        "inner": ("a/b/", "readwrite", ["a/b/"]),
        "writer": ("z/", "write", []),
    }
    with dualmode.Member(bcrypt_cost=4, max_prefix_keys=quotas) as member, member.client() as client:

        def prefixes(name=None):
            login = name and httpx.post(f"{member.url}/v3/auth/authenticate", json={"name": name, "password": "p"})
            headers = {"authorization": login.json()["token"]} if login else {}
            usage = httpx.post(f"{member.url}/v3/limits/prefixes", json={}, headers=headers).raise_for_status().json()
            return sorted(b64decode(one.get("prefix", "")).decode() for one in usage.get("prefixes", []))

        for name, (prefix, access, _) in users.items():
            client.users.add(name, "p")
            client.users.add_role(name)
            client.users.grant_permission(name, prefix, access=access, prefix=True)
            client.users.grant_role(name, name)
        client.users.add("root", "p")
        client.users.grant_role("root", "root")
        assert prefixes() == list(quotas)
        client.users.enable()
        assert prefixes("root") == list(quotas)
        assert {name: prefixes(name) for name in users} == {name: seen for name, (_, _, seen) in users.items()}


def test_the_client_ports_metrics_name_prefixes_only_to_a_caller_that_may_read_every_key():
    metrics_url = f"http://127.0.0.1:{free_port()}"
    options = {"bcrypt_cost": 4, "max_prefix_keys": {"tenant/": 10}, "listen_metrics_urls": metrics_url}
    with dualmode.Member(**options) as member, member.client() as client:

        def is_named(url, token=None):
            page = httpx.get(f"{url}/metrics", headers={"authorization": token} if token else {}).raise_for_status()
            assert "etcd_server_has_leader" in page.text
            return "tenant/" in page.text

        def token_of(name):
            return httpx.post(f"{member.url}/v3/auth/authenticate", json={"name": name, "password": "p"}).json()[
                "token"
            ]

        for name, prefix in (("root", ""), ("monitor", ""), ("app", "app/")):
            client.users.add(name, "p")
            client.users.add_role(name)
            client.users.grant_permission(name, prefix, access="read", prefix=True)
            client.users.grant_role(name, name)
        assert is_named(member.url)
        client.users.enable()
        tokens = {None: None, "invalid": "x"} | {name: token_of(name) for name in ("root", "monitor", "app")}
        assert [name for name, token in tokens.items() if is_named(member.url, token)] == ["root", "monitor"]
        assert is_named(metrics_url)
