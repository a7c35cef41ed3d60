"""The YAML file accepts etcd's keys and groups, and rejects mistakes that etcd ignores."""

from __future__ import annotations

import textwrap

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.config.yaml_file import parse_file


def _given(text: str) -> dict[str, str]:
    """Parse a valid file and return the text of each option that it sets."""
    reading = parse_file(textwrap.dedent(text), "f.yml")
    assert reading.errors == []
    return {one.option.name: one.text for one in reading.given}


def test_scalars_and_lists_are_read_as_option_text() -> None:
    text = """
        name: m1
        snapshot-count: 5000
        strict-reconfig-check: False
        pre-vote: 'true'
        log-outputs: [stderr, /var/log/x]
        listen-client-urls: http://localhost:1,http://localhost:2
        heartbeat-interval: 1_00
        quota-backend-bytes: -1
        max-txn-ops: 0x10
    """
    assert _given(text) == {
        "name": "m1",
        "snapshot-count": "5000",
        "strict-reconfig-check": "False",
        "pre-vote": "true",
        "log-outputs": "stderr,/var/log/x",
        "listen-client-urls": "http://localhost:1,http://localhost:2",
        "heartbeat-interval": "1_00",
        "quota-backend-bytes": "-1",
        "max-txn-ops": "0x10",
    }


def test_durations_are_text_or_nanoseconds() -> None:
    assert _given("grpc-keepalive-interval: 600000000000") == {"grpc-keepalive-interval": "600000000000ns"}
    assert _given("grpc-keepalive-interval: 6e+11") == {"grpc-keepalive-interval": "600000000000ns"}
    assert _given("grpc-keepalive-interval: 10m") == {"grpc-keepalive-interval": "10m"}


def test_names_and_tokens_are_kept_verbatim() -> None:
    """YAML would read them as 1, 257988, true, 1.1 and a date."""
    text = """
        name: 01
        initial-cluster-token: 0767704
        discovery-srv: yes
        discovery-srv-name: 1.10
        data-dir: 2024-01-01
    """
    assert list(_given(text).values()) == ["01", "0767704", "yes", "1.10", "2024-01-01"]


def test_legacy_keys_within_groups_are_accepted() -> None:
    text = """
        client-transport-security:
          ca-file: a.pem
          client-crl-file: b.pem
        peer-transport-security:
          ca-file:
          trusted-ca-file: c.pem
          peer-client-cert-auth: true
          crl-file: d.pem
    """
    assert _given(text) == {
        "trusted-ca-file": "a.pem",
        "client-crl-file": "b.pem",
        "peer-trusted-ca-file": "c.pem",
        "peer-client-cert-auth": "true",
        "peer-crl-file": "d.pem",
    }


def test_keys_that_etcd_names_differently_from_their_flags_are_accepted() -> None:
    text = """
        experimental-snapshot-catch-up-entries: 100
        discovery-config:
          token: t
          client:
            endpoints: [a:1, b:2]
            dial-timeout: 3000000000
            secure:
              cacert: ca.pem
            auth:
              username: u
    """
    assert _given(text) == {
        "snapshot-catchup-entries": "100",
        "discovery-token": "t",
        "discovery-endpoints": "a:1,b:2",
        "discovery-dial-timeout": "3000000000ns",
        "discovery-cacert": "ca.pem",
        "discovery-user": "u",
    }


def test_two_keys_of_one_option_must_agree() -> None:
    """The flat key and the nested key both set --cert-file."""
    text = "cert-file: a\nclient-transport-security: {cert-file: %s}\n"
    assert parse_file(text % "a", "f.yml").errors == []
    assert parse_file(text % "b", "f.yml").errors == [
        "f.yml line 2, client-transport-security.cert-file: f.yml line 1, cert-file sets --cert-file "
        "to a different value"
    ]


def test_keys_within_groups_set_the_prefixed_options() -> None:
    text = """
        client-transport-security:
          cert-file: a.pem
          client-cert-auth: true
        peer-transport-security: {cert-file: b.pem, allowed-cn: [x, y]}
        socket-options:
          reuse-port: true
    """
    assert _given(text) == {
        "cert-file": "a.pem",
        "client-cert-auth": "true",
        "peer-cert-file": "b.pem",
        "peer-cert-allowed-cn": "x,y",
        "socket-reuse-port": "true",
    }


def test_flat_names_of_grouped_options_work_too() -> None:
    assert _given("peer-cert-file: b.pem") == {"peer-cert-file": "b.pem"}


@pytest.mark.parametrize("text", ["", "# nothing", "wal-dir:", "client-transport-security:", "name: null", "name: ~"])
def test_empty_input_sets_no_option(text: str) -> None:
    assert _given(text) == {}


def test_an_empty_file_produces_a_notice() -> None:
    assert parse_file("# name: a\n", "f.yml").notices == ["f.yml: the file is empty"]


@pytest.mark.parametrize(
    "text",
    [
        "name:\ta\t# one\ndata-dir: b\t\n",
        '{\n\t"name":\t"a",\n\t"data-dir": "b"\n}',
        '{\n\t"name": "a",\t"data-dir":\t"b"}',
    ],
)
def test_tabs_are_accepted_as_separators(text: str) -> None:
    assert _given(text) == {"name": "a", "data-dir": "b"}


def test_quoted_tabs_are_kept() -> None:
    assert _given('name: "a\tb"') == {"name": "a\tb"}


def test_sources_include_line_numbers() -> None:
    reading = parse_file("name: a\nclient-transport-security:\n  key-file: k\n", "c/f.yml")
    assert [str(one.source) for one in reading.given] == [
        "c/f.yml line 1, name",
        "c/f.yml line 3, client-transport-security.key-file",
    ]
    assert {one.source.kind for one in reading.given} == {"file"}


@pytest.mark.usefixtures("deep_recursion")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("nmae: a", "f.yml line 1, nmae: unknown key, did you mean name?"),
        ("name: a\nname: b", "f.yml line 2, name: duplicate key, first set on line 1"),
        ("client-transport-security: {cert-fiel: a}",
         "f.yml line 1, client-transport-security.cert-fiel: unknown key, did you mean cert-file?"),
        ("client-transport-security: a", "f.yml line 1, client-transport-security: expected a group of keys"),
        ("name: {a: b}", "f.yml line 1, name: expected a text, not a nested value"),
        ("name: [[a]]", "f.yml line 1, name: expected a text, not a nested value"),
        ("[a]: b", "f.yml line 1, ?: unknown key"),
        ("- a", "f.yml: expected keys and values (name: default)"),
        ("a", "f.yml: expected keys and values (name: default)"),
        ("name:\u00a0a\ndata-dir: b",
         "f.yml: invalid YAML: line 1: a non-breaking space (U+00A0) in place of an ordinary character"),
        ("# a\u00a0b\nname:\u00a0a", "f.yml: line 2: a non-breaking space (U+00A0) in place of an ordinary character"),
        ("discovery-config: {clinet: {}}", "f.yml line 1, discovery-config.clinet: unknown key, did you mean client?"),
        (
            "```yaml\nname: a\n```",
            "f.yml: invalid YAML: line 1 starts with a backtick; remove the Markdown code fence",
        ),
        ("name: a: b", "f.yml: invalid YAML: line 1: mapping values are not allowed here"),
        (
            "socket-options:\n\treuse-port: true",
            "f.yml: invalid YAML: line 2 begins with a tab: YAML is indented with spaces",
        ),
        ("name: *x", "f.yml: invalid YAML: line 1: found undefined alias 'x'"),
        ("a: b\n--- \nc: d", "f.yml: line 3 begins another document; keep only one"),
        ("[" * 1000, "f.yml: nested too deeply"),
        ("name: \x01", "f.yml: invalid YAML: unacceptable character #x0001: special characters are not allowed"),
    ],
)  # fmt: skip
def test_invalid_files_are_reported(text: str, expected: str) -> None:
    reading = parse_file(text, "f.yml")
    assert reading.given == [] or expected.endswith("first set on line 1")
    assert reading.errors == [expected]


def test_all_errors_are_reported_together() -> None:
    assert len(parse_file("a: 1\nb: 2\nclient-transport-security: {c: 3}\n", "f.yml").errors) == 3


def test_a_recursive_document_is_refused() -> None:
    assert len(parse_file("&a name: *a", "f.yml").errors + parse_file("name: &a [*a]", "f.yml").errors) >= 1


@given(st.text(alphabet="name: -[]{}&*#'\"\n\t|>?!%@0a\x00\ud7ff", max_size=40))
def test_any_text_is_parsed_or_reported(text: str) -> None:
    reading = parse_file(text, "f.yml")
    assert all(error.startswith("f.yml") for error in reading.errors)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("name: a\n---\n# Helm leaves empty documents.\n---\n", {"name": "a"}),
        ("null", {}),
        ("name: &x a\ndata-dir: &x b\nwal-dir: *x", {"name": "a", "data-dir": "b", "wal-dir": "b"}),
        ("<<: {name: a, data-dir: d}\nname: b", {"name": "b", "data-dir": "d"}),
        ("<<: [{name: a}, {name: b, data-dir: d}]", {"name": "a", "data-dir": "d"}),
        (
            "client-transport-security: &tls {cert-file: a, key-file: b}\n"
            "peer-transport-security: {<<: *tls, key-file: c}",
            {"cert-file": "a", "key-file": "b", "peer-cert-file": "a", "peer-key-file": "c"},
        ),
        ("listen-client-urls: ''\ninitial-advertise-peer-urls: ''\ninitial-cluster-state: ''\nlog-format: ''", {}),
        ("listen-peer-urls: ''\ntls-max-version: ''", {"listen-peer-urls": "", "tls-max-version": ""}),
    ],
)
def test_yaml_that_etcd_starts_with_means_the_same(text: str, expected: dict[str, str]) -> None:
    assert _given(text) == expected


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("---\n---\nname: b", "f.yml: line 3 begins another document; keep only one"),
        ("name: a\n<<: {name: b}", "f.yml line 2, <<: it sets name again, which line 1 has set; put it first"),
        ("<<: text", "f.yml line 1, <<: expected a group of keys"),
        ("<<: {nome: a}", "f.yml line 1, nome: unknown key"),
        ("&all {name: a, <<: *all}", "f.yml: nested too deeply"),
    ],
)
def test_ambiguous_yaml_is_refused(text: str, error: str) -> None:
    [found] = parse_file(text, "f.yml").errors
    assert found.startswith(error)


def test_merges_that_double_at_each_level_take_no_time() -> None:
    text = "&m0 {name: a}"
    for level in range(1, 60):
        text = f"&m{level} {{<<: [{text}, *m{level - 1}]}}"
    assert _given(text) == {"name": "a"}
