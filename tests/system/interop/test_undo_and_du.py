"""`ctl undo`, `ctl changes` and `ctl du`, against dualmode and etcd."""

from __future__ import annotations

import base64
import json
import random
import shlex
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import dualmode
from dualmode.api import etcdserverpb as pb
from dualmode.ctl.keyspace.writes import execute
from dualmode.main import main
from tests.harness.grpc_client import connect
from tests.system.interop.etcd_proxy import start_etcd_proxy

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture(params=["dualmode", "etcd"])
def server(request, server_pool):
    return server_pool.tested() if request.param == "dualmode" else server_pool.etcd(purpose="undo")


@pytest.fixture
def client(server):
    """Yield a client of `server`, which has no keys and no history."""
    with connect(server) as client:
        client.DeleteRange(**EVERYTHING)
        client.Put(key=b"k")
        client.DeleteRange(key=b"k")
        # A compaction keeps a deletion at its own revision, so this one is made at a later revision.
        compaction = pb.CompactionRequest(revision=client.Put(key=b"outside").header.revision, physical=True)
        client.call("Compact", compaction, timeout_seconds=120)
        yield client


@pytest.fixture
def ctl(server, capsysbinary):
    """Return a function that runs a command, checks its exit status, and returns its output and its errors."""

    def run(*arguments, status=0):
        found = main(["ctl", "--endpoints", server.url, "--command-timeout", "60s", *map(str, arguments)], {})
        output, errors = (text.decode() for text in capsysbinary.readouterr())
        assert found == status, errors
        return output, errors

    return run


def put_all(client, pairs):
    pairs = list(pairs)
    for start in range(0, len(pairs), 125):
        puts = [pb.PutRequest(key=key, value=value) for key, value in pairs[start : start + 125]]
        revision = client.Txn(success=[pb.RequestOp(request_put=put) for put in puts]).header.revision
    return revision


def contents(client, key=b"app/", range_end=b"app0"):
    return {kv.key: kv.value for kv in client.Range(key=key, range_end=range_end).kvs}


@pytest.mark.full
@pytest.mark.parametrize("source", ["history", "backup"])
def test_undo_restores_ten_thousand_deleted_keys_under_concurrent_writes(client, ctl, tmp_path, source):
    rng = random.Random(1)
    original = {b"app/%d/%b" % (n, rng.randbytes(3)): rng.randbytes(rng.randrange(200)) for n in range(10_000)}
    put_all(client, original.items())
    written, stop = {}, threading.Event()

    def write():
        while not stop.wait(0.005):
            key, value = b"app/busy/%d" % rng.randrange(50), rng.randbytes(8)
            client.Put(key=key, value=value)
            written[key] = value

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            if source == "backup":
                ctl("backup", "take", tmp_path)
            deletion = client.DeleteRange(key=b"app/0", range_end=b"app/:").header.revision
            output, _ = ctl("changes", "--prefix", "app/", "--only-deleted")
            assert output.splitlines()[:-1] == [f"revision {deletion} deleted 10,000 keys with prefix app/"]
            if source == "backup":
                client.Compact(revision=deletion)
                ctl("undo", "--prefix", "app/", "--backup", tmp_path, "--only-deleted", "--apply")
            else:
                ctl("undo", "--prefix", "app/", "--rev", deletion - 1, "--until-rev", deletion, "--apply")
        finally:
            stop.set()
        writer.result()
    assert written
    assert contents(client) == original | written


def test_undo_previews_by_default_and_leaves_other_keys_alone(client, ctl):
    """`ctl undo --rev` returns a key range to its state at that revision, but writes only with --apply."""
    before = {b"app/changed": b"1", b"app/deleted\n\xff": b"", b"app/same": b"1"}
    revision = put_all(client, before.items())
    put_all(client, [(b"app/changed", b"2"), (b"app/created", b""), (b"app0", b"outside")])
    now = client.DeleteRange(key=b"app/deleted\n\xff").header.revision
    assert ctl("undo", "--prefix", "app/", "--rev", revision)[0].splitlines() == [
        "change app/changed",
        "delete app/created",
        r'create "app/deleted\n\xff"',
        "This would create 1 key, change 1 and delete 1.",
        f"Nothing was written. To write, add: --apply --until-rev {now}",
    ]
    ctl("undo", "--prefix", "app/", "--rev", revision, "--apply", "-w", "protobuf", status=4)
    assert client.Range(key=b"k").header.revision == now
    ctl("undo", "app/changed", "--rev", revision, "--apply")
    assert contents(client) == {b"app/changed": b"1", b"app/created": b"", b"app/same": b"1"}
    ctl("undo", "app/", "app0", "--rev", revision, "--apply")
    assert contents(client) == before
    assert client.Range(key=b"app0").kvs[0].value == b"outside"
    assert client.Range(key=b"app/same").kvs[0].version == 1
    assert ctl("undo", "--prefix", "app/", "--rev", revision)[0] == "There is nothing to undo.\n"


def test_an_interrupted_undo_resumes_and_never_overwrites_a_concurrent_change(client, ctl, monkeypatch):
    """The first run is interrupted after a batch of 100 keys, and another client then changes four keys.

    The second run restores the rest, skips those four and exits with status 1.
    """
    before = {b"app/%03d" % number: b"old" for number in range(250)}
    revision = put_all(client, before.items())
    client.DeleteRange(key=b"app/", range_end=b"app0")
    until = put_all(client, [(b"app/248", b"changed"), (b"app/249", b"changed"), (b"app/new", b"created")])
    concurrent = {b"app/200": b"mine", b"app/248": b"mine", b"app/new": b"mine"}

    def interrupt(count):
        put_all(client, concurrent.items())
        client.DeleteRange(key=b"app/249")
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(
            "dualmode.ctl.commands.undo.execute",
            lambda *call_arguments: execute(*call_arguments[:2], interrupt),
        )
        with pytest.raises(KeyboardInterrupt):
            ctl("undo", "--prefix", "app/", "--rev", revision, "--apply")
    arguments = ("undo", "--prefix", "app/", "--rev", revision, "--until-rev", until, "--apply", "-w", "json")
    output, errors = ctl(*arguments, status=1)
    assert f"run it again with --until-rev {until}" in errors
    assert "4 keys skipped (changed meanwhile)" in errors
    outcomes = Counter(found["outcome"] for found in json.loads(output)["keys"])
    assert outcomes == {"already done": 100, "done": 147, "changed meanwhile": 4}
    del before[b"app/249"]
    assert contents(client) == before | concurrent


def test_undo_skips_keys_changed_after_until_rev_and_previews_them_as_skipped(client, ctl):
    """`ctl undo` reverts the changes between --rev and --until-rev. It exits with status 1 if it skips a key."""
    revision = put_all(client, [(b"app/a", b"old"), (b"app/b", b"old"), (b"app/c", b"old")])
    until = client.DeleteRange(key=b"app/", range_end=b"app0").header.revision
    put_all(client, [(b"app/a", b"new"), (b"app/b", b"new")])
    client.DeleteRange(key=b"app/a")
    arguments = ("undo", "--prefix", "app/", "--rev", revision, "--until-rev", until)
    expected = ["skip   app/a (changed meanwhile)", "skip   app/b (changed meanwhile)", "create app/c"]
    assert ctl(*arguments)[0].splitlines()[:3] == expected
    assert "Nothing was written" in ctl(*arguments, "-w", "table")[1]
    ctl(*arguments, "--apply", status=1)
    assert contents(client) == {b"app/b": b"new", b"app/c": b"old"}
    client.DeleteRange(key=b"app/c")
    ctl(*arguments, "--apply", status=1)
    assert contents(client) == {b"app/b": b"new"}


def test_the_printed_flags_apply_the_preview_although_a_newer_backup_exists(client, ctl, tmp_path):
    """The preview of `ctl undo` prints flags that pin its backup, so a later backup in the directory is not used."""
    client.Put(key=b"app/a", value=b"old")
    ctl("backup", "take", tmp_path / "my backups")
    client.DeleteRange(key=b"app/a")
    arguments = ("undo", "--prefix", "app/", "--backup", tmp_path / "my backups")
    flags = shlex.split(ctl(*arguments)[0].partition("To write, add:")[2])
    ctl("backup", "take", tmp_path / "my backups")
    ctl(*arguments, *flags)
    assert contents(client) == {b"app/a": b"old"}


def test_undo_keeps_live_leases_and_restores_keys_of_expired_ones_only_on_request(client, ctl, monkeypatch):
    """`ctl undo` restores deleted keys with their leases, and skips those whose lease is gone, even mid-run.

    --without-expired-leases restores those keys without a lease.
    """
    leases = {key: client.LeaseGrant(TTL=600).ID for key in (b"app/alive", b"app/expired", b"app/expiring")}
    for key, lease in leases.items():
        revision = client.Put(key=key, lease=lease).header.revision
    client.DeleteRange(key=b"app/", range_end=b"app0")
    client.LeaseRevoke(ID=leases[b"app/expired"])
    arguments = ("undo", "--prefix", "app/", "--rev", revision)
    assert "skip   app/expired (lease expired)" in ctl(*arguments)[0]

    def expire_then_execute(*call_arguments):
        client.LeaseRevoke(ID=leases[b"app/expiring"])
        return execute(*call_arguments)

    def attachments():
        return {kv.key: kv.lease for kv in client.Range(key=b"app/", range_end=b"app0").kvs}

    with monkeypatch.context() as patch:
        patch.setattr("dualmode.ctl.commands.undo.execute", expire_then_execute)
        assert "2 keys skipped (lease expired): --without-expired-leases" in ctl(*arguments, "--apply", status=1)[1]
    assert attachments() == {b"app/alive": leases[b"app/alive"]}
    ctl(*arguments, "--apply", "--without-expired-leases")
    assert attachments() == {b"app/alive": leases[b"app/alive"], b"app/expired": 0, b"app/expiring": 0}
    client.LeaseRevoke(ID=leases[b"app/alive"])


def test_an_unreadable_revision_or_a_damaged_backup_is_refused(client, ctl, tmp_path):
    revision = client.Put(key=b"app/a", value=b"the original value").header.revision
    ctl("snapshot", "save", tmp_path / "snapshot")
    client.Compact(revision=client.DeleteRange(key=b"app/a").header.revision)
    (line,) = ctl("undo", "app/a", "--rev", revision, "--apply", status=1)[1].splitlines()
    assert "has been compacted; use --backup" in line
    (line,) = ctl("undo", "app/a", "--rev", revision + 99, "--apply", status=1)[1].splitlines()
    assert "future revision; `dualmode ctl changes`" in line
    (tmp_path / "snapshot").write_bytes((tmp_path / "snapshot").read_bytes().replace(b"original", b"ORIGINAL"))
    assert "is damaged" in ctl("undo", "app/a", "--backup", tmp_path / "snapshot", "--apply", status=1)[1]
    assert contents(client) == {}


def test_changes_are_grouped_by_revision(client, ctl):
    first = put_all(client, [(b"app/a/1", b""), (b"app/a/2", b"")])
    put_all(client, [(b"app/a/1", b""), (b"app/b", b""), (b"other", b"")])
    client.DeleteRange(key=b"app/b")
    expected = [
        f"revision {first} created 2 keys with prefix app/a/",
        f"revision {first + 1} created 1 key, changed 1 key with prefix app/",
        f"revision {first + 2} deleted app/b",
    ]
    for flags, lines in (
        ((), expected),
        (("--limit", 1), expected[2:]),
        (("--min-keys", 2), expected[:2]),
        (("--rev", first + 1), expected[1:]),
    ):
        assert ctl("changes", "--prefix", "app/", *flags)[0].splitlines()[:-1] == lines
    assert json.loads(ctl("changes", "--prefix", "app/", "--limit", 1, "-w", "json")[0])["count"] == 3
    assert "--limit shows the last 1" in ctl("changes", "--prefix", "app/", "--limit", 1, "-w", "table")[1]


def test_du_agrees_with_an_independent_count(client, ctl, tmp_path):
    """`ctl du` reports keys, live bytes and bytes of old revisions per prefix, for a server or a snapshot file.

    The test tracks the same figures: `live` has the current value sizes, and `stored` all uncompacted revisions.
    """
    rng, live, stored, writes = random.Random(2), {}, [], Counter()
    keys = [
        b"/registry/%b/%b/%d" % (kind, space, n)
        for kind in (b"pods", b"secrets")
        for space in (b"a", b"b")
        for n in range(9)
    ]
    for step in range(300):
        key = rng.choice(keys)
        if key in live and rng.random() < 0.2:
            client.DeleteRange(key=key)
            del live[key]
            stored.append((key, 0))
        else:
            live[key] = rng.randrange(3000)
            client.Put(key=key, value=bytes(live[key]))
            stored.append((key, live[key]))
        if step == 100:
            compaction = pb.CompactionRequest(revision=client.Put(key=b"outside").header.revision, physical=True)
            client.call("Compact", compaction, timeout_seconds=120)
            stored = list(live.items())
    client.Put(key=b"outside")  # The last revision has no event for the prefix.
    writes.update(key for key, _ in stored)
    writes.subtract(live.keys())

    def count(prefix):
        live_sizes = [len(key) + size for key, size in live.items() if key.startswith(prefix)]
        total = sum(len(key) + size for key, size in stored if key.startswith(prefix))
        return len(live_sizes), sum(live_sizes), total - sum(live_sizes)

    prefixes = {b"/".join(key.split(b"/")[:length]) + b"/" for key in keys for length in (2, 3, 4)}
    ctl("snapshot", "save", tmp_path / "snapshot")
    for source in ((), ("--backup", tmp_path / "snapshot")):
        report = json.loads(ctl("du", "/registry/", "-w", "json", *source)[0])
        assert {
            base64.b64decode(row["prefix"]): (row["keys"], row["live_bytes"], row["history_bytes"])
            for row in report["prefixes"]
        } == {prefix: count(prefix) for prefix in prefixes}
        assert [row["value_bytes"] for row in report["largest"]] == sorted(live.values(), reverse=True)[:5]
        rewritten = [row["history_versions"] for row in report["most_rewritten"]]
        assert rewritten == [versions for _, versions in writes.most_common(5)]
    report = json.loads(ctl("du", "/registry/", "--live-only", "--depth", 0, "-w", "json")[0])
    assert report["prefixes"] == [{"keys": len(live), "live_bytes": count(b"")[1], "prefix": "L3JlZ2lzdHJ5Lw=="}]
    for output_format in ("simple", "table", "fields"):
        assert "/registry/pods/a/" in ctl("du", "--live-only", "-w", output_format)[0]


def test_undo_splits_its_transactions_to_fit_small_server_limits():
    with dualmode.Member(max_txn_ops=8, max_request_bytes=3000) as member, member.client() as etcd:
        for number in range(30):
            revision = etcd.put(f"app/{number}", "x" * 600).revision
        etcd.delete_prefix("app/")
        arguments = ["undo", "--prefix", "app/", "--rev", str(revision), "--apply"]
        assert main(["ctl", "--endpoints", member.url, *arguments], {}) == 0
        assert len(etcd.get_prefix("app/")) == 30


def test_a_missing_permission_or_wrong_password_prints_a_one_line_error(tmp_path, capsys):
    with dualmode.Member(bcrypt_cost=4) as member, member.client() as etcd:
        etcd.put("app/a", "1")
        etcd.delete("app/a")
        etcd.users.add("root", "secret")
        etcd.users.grant_role("root", "root")
        etcd.users.add("reader", "secret")
        etcd.users.add_role("readers")
        etcd.users.grant_permission("readers", "app/", prefix=True, access="read")
        etcd.users.grant_role("reader", "readers")
        etcd.users.enable()
        for user, command, status, expected in (
            ("reader:secret", "du app/", 0, ""),
            ("reader:secret", "changes --prefix app/", 0, ""),
            ("reader:secret", "undo app/a --rev 2", 0, ""),
            ("reader:secret", "du", 1, "permission denied; choose a narrower range, or grant"),
            ("reader:secret", "changes", 1, "roles read permission"),
            ("reader:secret", "undo app/a --rev 2 --apply", 1, "roles readwrite permission"),
            ("reader:secret", f"backup take {tmp_path}", 1, "DENIED); use a user that has the role root"),
            ("reader:wrong", "du", 2, "invalid user ID or password; check --user"),
        ):
            assert main(["ctl", "--endpoints", member.url, "--user", user, *command.split()], {}) == status
            errors = [line for line in capsys.readouterr().err.splitlines() if not line.startswith("writing;")]
            assert [expected in line for line in errors] == [True] * bool(status), errors


@pytest.mark.full
def test_changes_ends_through_etcds_proxy_which_ignores_progress_requests(server_pool, tmp_path, capsys):
    """The last revision is outside the range, so no event marks the end of the history."""
    proxy = start_etcd_proxy(tmp_path, server_pool.etcd(purpose="undo"))
    try:
        with connect(proxy) as client:
            created = client.Put(key=b"proxied/a").header.revision
            client.DeleteRange(key=b"proxied/a")
            client.Put(key=b"outside")
        assert main(["ctl", "--endpoints", proxy.url, "changes", "--prefix", "proxied/", f"--rev={created}"], {}) == 0
    finally:
        proxy.stop()
    output, errors = capsys.readouterr()
    assert f"revision {created} created proxied/a\nrevision {created + 1} deleted proxied/a\n" in output
    assert "connect to a member instead of etcd's grpc-proxy" in errors
