"""The manual's program with a saved position misses no write when a supervisor restarts it until it succeeds."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

import dualmode
from tests.embed.examples import EXAMPLE, PAGES, ROOT
from tests.system.interop.etcd_proxy import NAMESPACE, start_etcd_proxy

pytestmark = [pytest.mark.slow, pytest.mark.full]


def run_program(url, directory):
    examples = [text for page in PAGES for text in EXAMPLE.findall((ROOT / page).read_text())]
    [program] = [text.replace("localhost:2379", url) for text in examples if "after_revision" in text]
    return subprocess.run([sys.executable, "-c", program], cwd=directory, capture_output=True, text=True, timeout=120)


def supervise(member, directory):
    """Run the program until it succeeds, while another client writes. Return its output and its number of failures."""
    for failures in range(10):
        run = run_program(member.url, directory)
        if run.returncode == 0:
            return run.stdout, failures
        with member.client() as etcd:
            for _ in range(5):  # The revision passes a position from before a restore.
                etcd.put("other", "")
    pytest.fail(run.stderr)


def test_it_reads_the_keys_again_after_the_revision_has_gone_back(tmp_path):
    with dualmode.Member() as member, member.client() as etcd:
        for number in range(4):
            etcd.put(f"task/{number}", "")
        assert "task/3" in supervise(member, tmp_path)[0]
    with dualmode.Member() as restored, restored.client() as etcd:
        etcd.put("task/after-restore", "")
        printed, failures = supervise(restored, tmp_path)
    assert "task/after-restore" in printed
    assert failures == 1


def test_it_outlasts_the_compaction_of_quiet_keys_and_recovers_from_one_that_overtakes_it(tmp_path):
    with dualmode.Member() as member, member.client() as etcd:
        supervise(member, tmp_path)
        quiet = max(etcd.put("other", "").revision for _ in range(3))
        supervise(member, tmp_path)
        etcd.compact(quiet)
        etcd.put("task/watched", "")
        assert supervise(member, tmp_path) == ("['task/watched']\n", 0)

        etcd.put("task/compacted", "")
        etcd.compact(etcd.put("other", "").revision)
        printed, failures = supervise(member, tmp_path)
    assert "task/compacted" in printed
    assert failures == 1


def test_it_fails_instead_of_waiting_forever_behind_etcds_grpc_proxy(tmp_path):
    with dualmode.Member() as member, start_etcd_proxy(tmp_path, SimpleNamespace(target=member.url)) as proxy:
        assert run_program(proxy.url, tmp_path).returncode == 0
        with member.client() as etcd:
            etcd.put(f"{NAMESPACE}task/1", "")
            etcd.put("other", "")
        run = run_program(proxy.url, tmp_path)
    assert run.stdout == "['task/1']\n"
    assert "ignores progress requests, as etcd's grpc-proxy does" in run.stderr
