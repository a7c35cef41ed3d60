"""With default settings, a running server gives data only to those who may have it."""

import ssl
from contextlib import ExitStack
from dataclasses import replace

import httpx
import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.config.options import OPTIONS
from dualmode.config.settings import RootPassword
from dualmode.main import main
from dualmode.peer.codec import encode_message
from dualmode.raft import Entry, EntryType, Message, MessageType
from tests.harness.cluster import Cluster
from tests.harness.grpc_client import connect, error_of
from tests.harness.servers import make_certificates, start_dualmode, start_proxy
from tests.harness.waiting import eventually
from tests.system.options.servers import free_url, member_settings, running_member

pytestmark = [pytest.mark.interop, pytest.mark.slow]

SECRET = "HUNTER2"
PAGES = ("/", "/version", "/debug/vars", "/metrics", "/health", "/livez?verbose", "/readyz?verbose", "/proxy/health")
PAGES += ("/proxy/metrics", "/proxy/endpoints", "/status/members", "/status/diagnosis", "/status/watches")
PEER_PAGES = ("/members", "/dualmode/report", "/dualmode/state", "/dualmode/watches", "/raft/probing")


@pytest.fixture(scope="module")
def http():
    with httpx.Client(trust_env=False, timeout=30, headers={"accept": "text/html"}) as client:
        yield client


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    """The URLs of a member and of both kinds of proxy, with a secret in each option that can hold one."""
    directory = tmp_path_factory.mktemp("ports")
    urls = {name: free_url() for name in ("peer", "member's metrics", "proxy's metrics", "TCP proxy's metrics")}
    assert {one.name for one in OPTIONS if one.is_secret} == {"discovery-user", "discovery-password", "proxy-user"}
    of_member = ("--listen-metrics-urls", urls["member's metrics"], f"--listen-peer-urls={urls['peer']}")
    of_member += (f"--discovery-user=anna:{SECRET}", "--discovery-password", SECRET)
    of_member += (f"--discovery-proxy=http://anna:{SECRET}@127.0.0.1:1", f"--distributed-tracing-instance-id={SECRET}")
    with start_dualmode(directory, flags=of_member) as member:
        of_proxy = ("--listen-metrics-urls", urls["proxy's metrics"], f"--proxy-user=anna:{SECRET}")
        of_tcp = ("--listen-metrics-urls", urls["TCP proxy's metrics"], "--mode=tcp")
        with (
            start_proxy(directory, member.url, flags=of_proxy) as proxy,
            start_proxy(directory, member.url, name="tcp", flags=of_tcp) as tcp,
        ):
            yield urls | {"member": member.url, "proxy": proxy.url, "TCP proxy": tcp.url}


def test_no_page_shows_a_secret(http, ports):
    for url in ports.values():
        responses = {path: http.get(url + path) for path in (*PAGES, *PEER_PAGES)}
        assert any(response.is_success for response in responses.values())
        assert not [path for path, response in responses.items() if SECRET in response.text]


def test_every_port_refuses_foreign_pages_and_serves_programs(http, ports):
    browser = {"user-agent": "Mozilla/5.0 AppleWebKit/537.36"}
    requests = (browser | {"origin": "http://127.0.0.1:1"}, browser | {"host": "a.example"}, {"host": "a.example"})
    for name, url in ports.items():
        path = "/members" if name == "peer" else "/metrics"
        assert [http.get(url + path, headers=one).status_code for one in (*requests, browser)] == [403, 421, 200, 200]
        assert ("--cors" in http.get(url + path, headers=requests[0]).text) == (name != "peer")


def test_a_browser_may_use_an_advertised_name_whatever_name_the_proxy_uses(http, tmp_path):
    browser = {"user-agent": "Mozilla/5.0 AppleWebKit/537.36", "host": "Front.example:2379"}
    with start_dualmode(tmp_path, flags=("--advertise-client-urls=http://front.example:2379",)) as member:
        assert http.get(member.url, headers=browser).status_code == 200
        by_name = member.url.replace("127.0.0.1", "127.1")  # The resolver knows this, but it is not an address.
        with start_proxy(tmp_path, by_name, flags=("--advertise-client-url=front.example:2379",)) as proxy:
            assert http.get(f"{proxy.url}/version", headers=browser).status_code == 200


@pytest.mark.parametrize("flags", [(), ("--cache-bytes=1000000",), ("--share-watches=false",), ("--namespace=app/",)])
@pytest.mark.full
def test_a_proxy_stops_serving_those_who_have_lost_their_access(tmp_path, flags):
    """An anonymous client and the users anna and ben each read and watch a key, so a proxy may share and cache it."""
    key = b"k" if "--namespace=app/" in flags else b"app/k"
    with (
        start_dualmode(tmp_path, flags=("--bcrypt-cost=4",)) as member,
        start_proxy(tmp_path, member.url, flags=flags) as proxy,
        connect(member) as root,
        ExitStack() as stack,
    ):

        def reader(name=""):
            client = stack.enter_context(connect(proxy))
            if name:
                client.log_in(name, "p")
            watch = client.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": key}})
            assert not next(watch).canceled
            for _ in range(5):
                client.Range(key=key, serializable=True)
            return client, watch

        def assert_shut_out(client):
            eventually(lambda: error_of(client.Range, key=key, serializable=True), "reads fail", 5)

        anonymous, of_anonymous = reader()
        for name in ("root", "anna", "ben"):
            root.UserAdd(name=name, password="p")
            root.UserGrantRole(user=name, role="root")
        root.AuthEnable()
        assert "user name is empty" in error_of(of_anonymous.__next__)[1]
        assert_shut_out(anonymous)
        (anna, of_anna), (_, of_ben) = reader("anna"), reader("ben")
        root.log_in("root", "p").UserDelete(name="anna")
        assert "permission denied" in next(of_anna).cancel_reason
        assert_shut_out(anna)
        root.Put(key=b"app/k")
        assert next(of_ben).events


@pytest.mark.full
@pytest.mark.parametrize("newcomers", [("dualmode", "etcd"), ("etcd", "dualmode")])
def test_the_peer_port_is_closed_exactly_while_the_member_has_no_peers(http, tmp_path, newcomers):
    with Cluster(tmp_path, ("--highest-cluster-version=3.5",), has_relays=False) as cluster:
        cluster.start_new({"m1": "dualmode"})
        cluster.flags, first = (), cluster.members["m1"]
        url, own = first.peer_url, first.id
        put = pb.InternalRaftRequest(put=pb.PutRequest(key=b"forged"), header=pb.RequestHeader(ID=7))
        entries = [Entry(EntryType.NORMAL, 0, 0, put.SerializeToString())]
        proposal = bytes(encode_message(Message(MessageType.PROPOSAL, to=own, sender=own, entries=entries)))
        headers = {"x-etcd-cluster-id": http.get(f"{url}/members").headers["x-etcd-cluster-id"], "x-server-from": "7"}
        headers |= {"x-server-version": "3.5.0", "x-min-cluster-version": "3.0.0"}

        def statuses():
            posts = ("/raft", "/raft/stream/../../raft", "/raft/snapshot", "/leases/internal", "/members/promote/1")
            gets = (
                "/dualmode/watches",
                "/dualmode/w%61tches",
                "/dualmode/state",
                "/dualmode/digest",
                "/members/hashkv",
            )
            sent = [http.post(url, content=proposal, headers=headers, extensions={"target": p.encode()}) for p in posts]
            return {response.status_code for response in (*sent, *(http.get(url + path) for path in gets))}

        assert statuses() == {503}
        assert "not an exit notice" in http.post(f"{url}/dualmode/exit").text
        for name, program in zip(("m2", "m3"), newcomers, strict=True):
            cluster.add(name, program, learner=True, via="m1")
            cluster.promote(name)
        cluster.ctl("put", "key", "value", via="m3")
        cluster.wait_until_equal()
        assert http.get(f"{url}/dualmode/state").status_code == 200
        for name in ("m3", "m2"):
            cluster.remove(name, via="m1")
        assert statuses() == {503}
        with connect(first.server) as client:
            assert [kv.key for kv in client.Range(key=b"a", range_end=b"z").kvs] == [b"key"]


async def test_the_peer_port_refuses_the_clients_of_certs_create(tmp_path):
    main(["certs", "create", "--dir", str(tmp_path), "--hosts=127.0.0.1", "--client-cn=anna"], {})
    flags = [
        f"--{prefix}{flag}={tmp_path / file}.pem"
        for prefix, name in (("", "server"), ("peer-", "peer"))
        for flag, file in (("cert-file", name), ("key-file", f"{name}-key"), ("trusted-ca-file", "ca"))
    ]
    peer_url = free_url("https")

    def is_served(name):
        context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        context.load_cert_chain(tmp_path / f"{name}.pem", tmp_path / f"{name}-key.pem")
        try:
            return httpx.get(f"{peer_url}/members", verify=context, trust_env=False, timeout=30).is_success
        except httpx.TransportError:
            return False

    async with running_member(member_settings(tmp_path, free_url("https"), *flags, peer_url=peer_url)):
        served = [name for name in ("client-anna", "proxy", "peer") if await trio.to_thread.run_sync(is_served, name)]
    assert served == ["peer"]


async def test_with_a_root_password_the_first_request_needs_a_user(tmp_path):
    url = free_url()
    settings = replace(member_settings(tmp_path, url), root_password=RootPassword("ETCD_ROOT_PASSWORD", SECRET))
    assert SECRET not in repr(settings)
    async with running_member(settings), httpx.AsyncClient(base_url=url, trust_env=False, timeout=30) as client:
        assert "user name is empty" in (await client.post("/v3/kv/put", json={"key": "YQ=="})).text
        assert "token" in (await client.post("/v3/auth/authenticate", json={"name": "root", "password": SECRET})).json()


def test_the_remedy_for_a_lost_login_works_for_a_root_without_a_password(tmp_path):
    tls = make_certificates(tmp_path / "certs").for_user("root")
    with start_dualmode(tmp_path, tls, ("--bcrypt-cost=4",)) as member:
        ctl = ["ctl", f"--endpoints={member.url}", *tls.client_flags()]
        for line in ("user add root --no-password", "auth enable", "user add admin:new", "user grant-role admin root"):
            assert main([*ctl, *line.split()], {}) == 0
        assert main([*ctl, *tls.without_user().client_flags(), "--user=admin:new", "user", "list"], {}) == 0
