"""A cluster keeps serving while docs/tls.md turns on TLS, and ends with mutual TLS on both ports."""

import re

import pytest
import yaml

from tests.campaigns.runbooks.page import ROOT
from tests.docs.reader import open_reader
from tests.harness import curl

PLAIN = """
name: m1
cluster-hosts: 127.0.0.1:12380,127.0.0.1:22380,127.0.0.1:32380
cluster-size: 3
cluster-allow-insecure-peers: true
log-outputs: [m1.log]
listen-client-urls: http://127.0.0.1:12379
advertise-client-urls: http://127.0.0.1:12379
listen-peer-urls: http://127.0.0.1:12380
initial-advertise-peer-urls: http://127.0.0.1:12380
"""
#: The checks use curl, which starts faster than `ctl`. `call` takes a member's number, and `$scheme`.
FUNCTIONS = r"""
dualmode certs create
call() {
    curl -sf --noproxy '*' --max-time 10 --cacert certs/ca.pem --cert certs/client-root.pem \
        --key certs/client-root-key.pem $scheme://127.0.0.1:${1}2379/$2 "${@:3}"
}
start() { dualmode member --config-file m$1.yml & pids[$1]=$!; }
stop() { kill ${pids[$1]}; wait ${pids[$1]}; }
healthy() { for n in 1 2 3; do until call $n readyz; do sleep 0.2; done; done; }
put() { call $1 v3/kv/put -d '{"key":"aGVsbG8="}'; }
members() { call $1 v3/cluster/member/list -d '{}'; }
scheme=http
"""


def for_member(settings, number):
    """Return m1's settings with another member's name and ports."""
    text = re.sub(r"(?<=://127.0.0.1:)1|(?<=\bm)1", str(number), settings)
    return yaml.safe_load(text)


def member_ids(reader):
    return {name: int(id_) for id_, name in re.findall(r'"ID":"(\d+)","name":"(\w+)"', reader.run("members 1"))}


@pytest.mark.full
@pytest.mark.skipif(curl.PROGRAM is None, reason="needs the Debian package curl")
def test_three_rolling_restarts_turn_on_tls(tmp_path):
    section = (ROOT / "docs" / "tls.md").read_text().partition("## Turning on TLS")[2].partition("\n## ")[0]
    certificates, peer_urls, clients = re.findall(r"^```yaml\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    settings = {number: {} for number in (1, 2, 3)}

    def configure(number, step):
        settings[number] |= for_member(step, number)
        (tmp_path / f"m{number}.yml").write_text(yaml.safe_dump(settings[number]))

    with open_reader(tmp_path) as reader:
        for number in settings:
            configure(number, PLAIN)
        reader.run(f"{FUNCTIONS}start 1; start 2; start 3; healthy")
        ids = member_ids(reader)
        for step in (certificates, peer_urls, clients):
            reader.run("scheme=https" if step is clients else "")
            for number in settings:
                configure(number, step)
                other, url = number % 3 + 1, settings[number]["initial-advertise-peer-urls"]
                reader.run(f"stop {number}; until put {other}; do sleep 0.2; done")
                if step is peer_urls:
                    update = f"member update {ids[f'm{number}']:x} --peer-urls {url}"
                    reader.run(f"until dualmode ctl --endpoints 127.0.0.1:{other}2379 {update}; do sleep 1; done")
                reader.run(f"start {number}; healthy")
        assert member_ids(reader) == ids, "a member was replaced"
        assert "http://" not in reader.run("members 1")
        reader.run("put 1; scheme=http; if put 1; then exit 1; fi")
