"""The usage of a prefix is reported only to users who may read all of its keys."""

from base64 import b64decode

import httpx

import dualmode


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
