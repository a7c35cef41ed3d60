"""Watches through a proxy that has TLS on both sides, in a cgroup with the smallest supported memory limit."""

import asyncio
import base64
import json
import os

import grpc
import httpx
import pytest

import dualmode
from dualmode.api import etcdserverpb as pb
from tests.campaigns.comparison.memory import limited, own_cgroup
from tests.harness.grpc_client import Client, stream_call
from tests.harness.servers import make_certificates, start_dualmode, start_proxy

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]

LIMIT_MIB = 128
USERS = 300
PATIENCE_SECONDS = 400


@pytest.fixture(
    params=[("", True), ("team/", True), ("", False), ("team/", False)],
    ids=["plain", "namespace", "no directory", "namespace and no directory"],
)
def site(request, tmp_path, monkeypatch):
    """Provide a proxy, a client of its member, and the namespace."""
    if not os.access(own_cgroup() or "", os.W_OK):
        pytest.skip("needs a writable memory cgroup of version 1")
    namespace, has_directory = request.param
    monkeypatch.setenv("TMPDIR", "/var/tmp" if has_directory else str(tmp_path / "missing"))
    tls = make_certificates(tmp_path / "certs").without_user()
    member_flags = ("--unsafe-no-fsync", "--bcrypt-cost=4", f"--memory-limit-bytes={256 << 20}")
    flags = (*tls.client_flags(), f"--namespace={namespace}", "--proxy-dial-timeout=30000")
    with (
        limited(own_cgroup(), LIMIT_MIB) as program,
        start_dualmode(tmp_path, tls, member_flags) as member,
        start_proxy(tmp_path, member.url, tls, flags=flags, program=program.command) as proxy,
        Client(member.target, tls, PATIENCE_SECONDS) as direct,
    ):
        yield proxy, direct, namespace.encode()
        assert proxy.process.is_alive
        assert "this is a bug" not in proxy.process.log_path.read_text()
        assert has_directory != ("No such file or directory; set TMPDIR" in proxy.process.log_path.read_text())
        for processes in own_cgroup().glob("dualmode-*/*/cgroup.procs"):
            if str(proxy.process.pid) in processes.read_text().split():
                print(
                    f"the cgroup peaks at {int(processes.with_name('memory.max_usage_in_bytes').read_text()) >> 20} MiB"
                )


def fill(client, prefix, count, value=b""):
    for start in range(0, count, 125):
        keys = (b"%b%095d" % (prefix, number) for number in range(start, start + 125))
        client.Txn(success=[{"request_put": {"key": key, "value": value}} for key in keys])


def test_many_users_get_large_events(site):
    """The second event finds the connection narrowed. The member produces the deletion only as its memory allows."""
    proxy, direct, namespace = site
    fill(direct, namespace + b"config/", 1125, bytes(100))
    names = ["root", *(f"node{number}" for number in range(1, USERS))]
    for name in names:
        direct.UserAdd(name=name, password="secret")
        direct.UserGrantRole(user=name, role="root")
    direct.AuthEnable()
    direct.log_in("root", "secret")
    tokens, tls = [direct.Authenticate(name=name, password="secret").token for name in names], proxy.tls
    files = (tls.authority, tls.client_key, tls.client_certificate)
    credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
    request = pb.WatchRequest(create_request={"key": b"config", "range_end": b"confih", "prev_kv": True})

    async def value_sizes(token, created):
        async with grpc.aio.secure_channel(
            proxy.target, credentials, [("grpc.use_local_subchannel_pool", 1)]
        ) as channel:
            method = stream_call(channel, "/etcdserverpb.Watch/Watch", "WatchRequest", "WatchResponse")
            watch, sizes = method([request], metadata=[("token", token)], timeout=PATIENCE_SECONDS), []
            assert (await watch.read()).created
            created.set()
            while len(sizes) < 2 + 1125:
                sizes += [len(event.kv.value) for event in (await watch.read()).events]
            return sizes

    async def watch_and_write():
        readers = []
        async with asyncio.TaskGroup() as tasks:
            for token in tokens:
                created = asyncio.Event()
                readers.append(tasks.create_task(value_sizes(token, created)))
                await created.wait()
            for key in (b"config-a", b"config-b"):
                await asyncio.to_thread(direct.Put, key=namespace + key, value=bytes(1_000_000))
            await asyncio.to_thread(direct.DeleteRange, key=namespace + b"config/", range_end=namespace + b"config0")
        return [reader.result() for reader in readers]

    assert sum(sizes == [1_000_000] * 2 + [0] * 1125 for sizes in asyncio.run(watch_and_write())) == USERS


def test_a_mirror_and_other_watches_receive_a_large_deletion(site, caplog):
    proxy, direct, namespace = site
    fill(direct, namespace + b"jobs/", 100_000)
    files = {"ca_file": proxy.tls.authority, "cert_file": proxy.tls.nameless, "key_file": proxy.tls.nameless_key}
    over_json = {"create_request": {"key": "am9icy8=", "range_end": "am9iczA="}}
    with (
        httpx.Client(verify=proxy.tls.client_context(), trust_env=False, timeout=PATIENCE_SECONDS) as http,
        http.stream("POST", f"{proxy.url}/v3/watch", json=over_json) as response,
        caplog.at_level("INFO", "dualmode"),
        dualmode.Client(proxy.url, **files, timeout=PATIENCE_SECONDS) as client,
        client.mirror("jobs/") as jobs,
        Client(proxy.target, proxy.tls, PATIENCE_SECONDS) as other,
    ):
        watch = other.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": b"jobs/", "range_end": b"jobs0"}})
        assert next(watch).created
        lines, keys = response.iter_lines(), [b"jobs/%095d" % one for one in range(100_000)]
        assert json.loads(next(lines))["result"]["created"]
        direct.DeleteRange(key=namespace + b"jobs/", range_end=namespace + b"jobs0")
        assert [event.kv.key for event in next(watch).events] == keys
        assert [base64.b64decode(one["kv"]["key"]) for one in json.loads(next(lines))["result"]["events"]] == keys
        jobs.wait_for(direct.Put(key=namespace + b"jobs/new").header.revision, timeout=PATIENCE_SECONDS)
        assert len(jobs) == 1
    assert "reloading" not in caplog.text
