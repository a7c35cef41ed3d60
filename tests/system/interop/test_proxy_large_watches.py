"""etcd's Go client on watch responses that a proxy cannot hold in memory, or cannot pass on."""

import base64
import json
import subprocess
import time
from contextlib import ExitStack

import pytest

from tests.harness.grpc_client import Client
from tests.harness.servers import ETCDCTL, make_certificates, start_dualmode, start_etcd, start_proxy

pytestmark = [pytest.mark.interop, pytest.mark.slow, pytest.mark.full]

#: The proxy spools a response above 4 MiB, and refuses an event above 8 MiB.
LIMIT_BYTES = 128 << 20
TOO_LARGE = bytes(9 << 20)
TIMEOUT_SECONDS = 60


class Watcher:
    """An `etcdctl watch` process."""

    def __init__(self, command, path):
        self._path = path
        with path.open("wb") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=subprocess.PIPE, text=True)

    def responses(self):
        return [json.loads(line) for line in self._path.read_bytes().split(b"\n")[:-1]]

    def events(self):
        """Return the key and value size of each event so far."""
        pairs = (event["kv"] for response in self.responses() for event in response["Events"])
        return [(base64.b64decode(kv["key"]), len(base64.b64decode(kv.get("value", "")))) for kv in pairs]

    def wait_for(self, key):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while b'"%b"' % base64.b64encode(key) not in self._path.read_bytes().rpartition(b"\n")[0]:
            assert self.process.poll() is None, self.process.stderr.read()
            assert time.monotonic() < deadline, f"no event for {key}"
            time.sleep(0.05)


class Site:
    """A proxy, and a client of its member."""

    def __init__(self, proxy, direct, namespace):
        self.proxy, self._direct, self._namespace = proxy, direct, namespace.encode()

    def put(self, values):
        """Write all `values` at one revision, and return it."""
        puts = [{"request_put": {"key": self._namespace + key, "value": value}} for key, value in values.items()]
        return self._direct.Txn(success=puts).header.revision


@pytest.fixture(
    scope="module",
    params=[(start_dualmode, "", 1 << 30), (start_dualmode, "team/", 0), (start_etcd, "team/", 1 << 20)],
    ids=["plain", "namespace without a file", "namespace at etcd with a full file"],
)
def site(request, tmp_path_factory):
    (start_member, namespace, file_bytes), directory = request.param, tmp_path_factory.mktemp("site")
    tls = make_certificates(directory / "certs").without_user()
    member_flags = ("--unsafe-no-fsync", "--bcrypt-cost=4", f"--max-request-bytes={16 << 20}")
    flags = (*tls.client_flags(), f"--namespace={namespace}", f"--memory-limit-bytes={LIMIT_BYTES}")
    flags += (f"--max-temp-file-bytes={file_bytes}",)
    with (
        start_member(directory, tls, member_flags) as member,
        start_proxy(directory, member.url, tls, flags=flags) as proxy,
        Client(member.target, tls, TIMEOUT_SECONDS) as direct,
    ):
        direct.UserAdd(name="root", password="secret")
        direct.UserGrantRole(user="root", role="root")
        direct.AuthEnable()
        direct.log_in("root", "secret")
        yield Site(proxy, direct, namespace)
        assert "this is a bug" not in proxy.process.log_path.read_text()


@pytest.fixture
def watch(site, tmp_path_factory):
    """Provide a function that writes the key `first`, and returns watchers that have received it."""

    def start(count):
        command = [str(ETCDCTL), f"--endpoints={site.proxy.url}", *site.proxy.tls.client_flags(), "--user=root:secret"]
        command += [f"--dial-timeout={TIMEOUT_SECONDS}s", "--write-out=json"]
        command += ["watch", "--prefix", "", f"--rev={site.put({b'first': b''})}"]
        watchers = []
        for _ in range(count):
            watcher = Watcher(command, tmp_path_factory.mktemp("watcher") / "output")
            stack.callback(stack.enter_context(watcher.process).kill)
            watcher.wait_for(b"first")
            watchers.append(watcher)
        return watchers

    with ExitStack() as stack:
        yield start


@pytest.mark.parametrize("clients", [1, 2])
def test_a_large_revision_arrives_in_one_response(site, watch, clients):
    watchers = watch(clients)
    sizes = {b"key%03d" % number: number * 700 for number in range(125)}
    site.put({key: bytes(size) for key, size in sizes.items()})
    site.put({b"last": b""})
    for watcher in watchers:
        watcher.wait_for(b"last")
        assert watcher.events() == [(b"first", 0), *sizes.items(), (b"last", 0)]
        assert len(watcher.responses()[1]["Events"]) >= len(sizes)


@pytest.mark.parametrize("clients", [1, 2])
@pytest.mark.parametrize("before", [{}, {b"before": bytes(200_000)}], ids=["first event", "within a message"])
def test_an_event_that_is_too_large_ends_the_watch_as_compacted(site, watch, clients, before):
    watchers = watch(clients)
    revision = site.put({**before, b"large": TOO_LARGE})
    for watcher in watchers:
        _, errors = watcher.process.communicate(timeout=TIMEOUT_SECONDS)
        assert "required revision has been compacted" in errors
        assert watcher.events() == [(b"first", 0)]
        assert watcher.responses()[-1]["CompactRevision"] == revision + 1
    (again,) = watch(1)
    assert again.events() == [(b"first", 0)]
