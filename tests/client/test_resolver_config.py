"""`resolv.conf` is read as leniently as the C library reads it."""

import pytest

from dualmode.client.resolver_config import ResolverConfig, parse_resolver_config

LOCAL = ("127.0.0.1", "::1")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", (LOCAL, ("own.test",), 1, 2)),
        (
            "nameserver 192.0.2.1\r\nsearch a.test b.test.\r\noptions ndots:5",
            (("192.0.2.1",), ("a.test", "b.test"), 5, 2),
        ),
        ("nameserver dns.test\nnameserver\nnameserver\tfe80::1%eth0 # x\nsearch .", (("fe80::1%eth0",), (), 1, 2)),
        ("# \ufffd\n;nameserver 192.0.2.9\nnameserver 192.0.2.1;x\nsearch", (("192.0.2.1",), ("own.test",), 1, 2)),
        ("".join(f"nameserver ::{n}\n" for n in "1234"), (("::1", "::2", "::3"), ("own.test",), 1, 2)),
        ("search a.test\ndomain b.test c.test", (LOCAL, ("b.test",), 1, 2)),
        ("domain b.test\nsearch a.test\noptions rotate ndots:x timeout:0", (LOCAL, ("a.test",), 1, 1)),
        ("options ndots:99 timeout:99 trust-ad", (LOCAL, ("own.test",), 15, 30)),
    ],
)
def test_valid_settings_apply_and_others_are_ignored(text, expected):
    assert parse_resolver_config(text, "host.own.test") == expected


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("a.b", ["a.b.x.", "a.b.y.", "a.b."]),
        ("a.b.c", ["a.b.c.", "a.b.c.x.", "a.b.c.y."]),
        ("a.", ["a."]),
    ],
)
def test_the_dots_of_a_name_decide_whether_the_search_list_comes_first(name, expected):
    assert ResolverConfig(LOCAL, ("x", "y"), ndots=2).names_for(name) == expected
