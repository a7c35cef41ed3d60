"""cluster.yml, as operators write it."""

import subprocess

import pytest

from dualmode.commands.setup.cluster_file import parse, variables_text

HOSTS = "hosts: [m1, m2, m3]\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_is_read_however_it_was_saved(encoding):
    assert parse("hosts:\r\n- M1\r\n- m2.\r\n- m3\r\noptions:\r\n".encode(encoding)).hosts == ["m1", "m2", "m3"]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "at least 3 hosts"),
        ("hosts: [m1, m2]", "at least 3 hosts"),
        ("hosts: [m1, m2, '*.m3']", "without wildcards"),
        ("hosts: m1,m2,m3", "must be a list"),
        ("hosts: [m1, m2, 3]", "must be a list"),
        ("hosts: [m1, m2, M1]", "listed twice"),
        ("hosts: [m1, m2, 'm3:2379']", "write m3:2379 as m3"),
        ("hosts: [m1, m2, m3", "expected"),
        (f"{HOSTS}hosts: [m4, m5, m6]", "given twice"),
        (f"{HOSTS}quota-backend-bytes: 1", "belongs under `options`"),
        (f"{HOSTS}options: [a]", "NAME: VALUE"),
        (f"{HOSTS}options: {{cluster-size: 5}}", "remove cluster-size"),
        (f"{HOSTS}options: {{peer-client-cert-auth: false}}", "remove peer-client-cert-auth"),
        (f"{HOSTS}options: {{client-transport-security: {{crl-file: a}}}}", "remove crl-file"),
        (f"{HOSTS}options:\n  Cluster-Size: 5", "line 3: remove cluster-size"),
        (f"{HOSTS}options:\n  Peer-Transport-Security:\n    CRL-File: a", "line 4: remove crl-file"),
        (f"{HOSTS}options:\n  data-dir: /a\n  Data-Dir: /b", "line 4: Data-Dir is given twice"),
        (f"{HOSTS}proxies: [m3]", "line 2: m3 is in `hosts` too"),
        (f"{HOSTS}proxy-options: {{namespace: a}}", "no effect without `proxies`"),
        (f"{HOSTS}proxies: [p1]\nproxy-options: {{cert: root.pem}}", "line 3: remove cert"),
        (f"{HOSTS}proxies: [p1]\nproxy-options: {{Unknown-Users: anonymous}}", "remove unknown-users"),
        (f"{HOSTS}backup-hosts: [m4]", "m4 cannot run the backup job"),
        (f"{HOSTS}certificate-days: 0", "from 1 to"),
        (f"{HOSTS}client-port: 65536", "from 1 to"),
        (f"{HOSTS}backup: {{ETCDCTL_CERT: a}}", "cannot set"),
        (f'{HOSTS}backup: {{A: "a\\nB=b"}}', "on one line"),
    ],
)
def test_a_mistake_is_named(text, error):
    with pytest.raises(ValueError, match=f"(?s)^cluster.yml: .*{error}"):
        parse(text.encode())


@pytest.mark.parametrize(
    "line", ['AWS_KEY: "hunter2', "AWS_KEY: a: hunter2", "AWS_KEY=hunter2: a", "AWS_KEY: [hunter2]"]
)
def test_an_error_repeats_no_secret(line):
    with pytest.raises(ValueError, match="line 3") as raised:
        parse(f"{HOSTS}backup:\n  {line}".encode())
    assert "hunter2" not in str(raised.value)


def test_a_number_may_be_in_quotes():
    assert parse(f'{HOSTS}certificate-days: "90"'.encode()).certificate_days == 90


def test_addresses_and_ports_reach_the_members_options():
    options = parse(b"hosts: ['fd00::2', 'fd00::1', m3]\npeer-port: 7001").options_of("fd00::2")
    assert options["cluster-hosts"] == "[fd00::1]:7001,[fd00::2]:7001,m3:7001"
    assert (options["listen-peer-urls"], options["advertise-client-urls"]) == (
        "https://[::]:7001",
        "https://[fd00::2]:2379",
    )


@pytest.mark.parametrize("value", ["0123", "off", "1:30", "1.10", "2027-01-01", "1_000", "12", "true"])
def test_an_option_reaches_the_member_as_it_was_written(value):
    text = parse(f"{HOSTS}options:\n  initial-cluster-token: {value}".encode()).options_text("m1").decode()
    assert f"\ninitial-cluster-token: {value}\n" in text.replace("'", "")


def test_a_variable_stays_text_in_a_shell():
    value = '--flag "a b" $(false) `false` \\'
    assert subprocess.check_output(["sh", "-c", variables_text({"A": value}) + b'printf %s "$A"'], text=True) == value
