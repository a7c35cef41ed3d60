"""SRV records are read from a name server, through the installed release of dnspython."""

from fnmatch import fnmatch
from functools import partial

import dns.message
import dns.rcode
import dns.rrset
import pytest
import trio

from dualmode.client.resolver_config import ResolverConfig
from dualmode.client.srv import look_up, look_up_client_urls, look_up_records
from dualmode.errors import PeerError

POD = ResolverConfig(("127.0.0.1",), ("db.svc.test", "a..b", "svc.test"), ndots=5, timeout_seconds=30)
RECORD = "0 0 2379 m1.test."
SILENCE = "silence"


@pytest.fixture
async def serve(nursery):
    """Return a function that serves a zone and returns a lookup. A name maps to a record, an rcode or `SILENCE`."""

    async def respond(zone):
        while True:
            data, client = await server.recvfrom(512)
            response = dns.message.make_response(dns.message.from_wire(data))
            name = response.question[0].name
            found = next((zone[pattern] for pattern in zone if fnmatch(str(name), pattern)), dns.rcode.NXDOMAIN)
            if found == SILENCE:
                continue
            if isinstance(found, str):
                response.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", found))
            else:
                response.set_rcode(found)
            await server.sendto(response.to_wire(), client)

    def serve(zone, config=POD):
        nursery.start_soon(respond, zone)
        return partial(look_up_records, config=config, port=server.getsockname()[1])

    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        yield serve


@pytest.mark.parametrize(
    "zone",
    [
        {"_s._tcp.etcd.": RECORD},
        {"_s._tcp.etcd.db.svc.test.": RECORD, "_s._tcp.etcd.": "0 0 1 other.test."},
        {"_s._tcp.etcd.svc.test.": RECORD},
        {"*.db.svc.test.": dns.rcode.NOERROR, "_s._tcp.etcd.svc.test.": RECORD},
        {"*.test.": dns.rcode.SERVFAIL, "_s._tcp.etcd.": RECORD},
    ],
)
async def test_the_search_list_completes_a_name(serve, zone):
    assert await look_up("_s._tcp.etcd", serve(zone)) == [("m1.test", 2379)]


async def test_a_client_url_has_the_absolute_name_of_its_host(serve):
    [(url, _)] = await look_up_client_urls("etcd", "", False, serve({"_etcd-client-ssl._tcp.etcd.": RECORD}))
    assert str(url) == "https://m1.test.:2379"


async def test_a_record_can_say_that_there_is_no_service(serve):
    assert await serve({"*": "0 0 0 ."})("_s._tcp.etcd") == []


@pytest.mark.parametrize("name", ["_s._tcp.etcd", "_s._tcp..", "_s._tcp." + "x" * 300, "_s._tcp.\udceb", "_s._tcp.\\"])
async def test_a_missing_or_invalid_name_is_an_error(serve, name):
    with pytest.raises(PeerError, match="error querying DNS SRV records"):
        await serve({})(name)


@pytest.mark.slow
async def test_the_search_does_not_pass_a_name_that_got_no_response(serve):
    lookup = serve({"*.db.svc.test.": SILENCE, "*": RECORD}, POD._replace(timeout_seconds=1))
    with pytest.raises(PeerError, match="lifetime expired"):
        await lookup("_s._tcp.etcd")


@pytest.mark.parametrize(
    ("target", "expected"),
    [("m1.test.", "m1.test"), ("M2.", "M2"), ("192.0.2.9.", "192.0.2.9"), ("m3.test.", "m3.test."), ("m1.", "m1.")],
)
async def test_a_host_that_needs_no_name_server_has_no_final_dot(serve, tmp_path, monkeypatch, target, expected):
    """With the dot, the C library neither finds a name in the hosts file nor recognises an address."""
    (tmp_path / "hosts").write_bytes(b"# caf\xe9\n\n192.0.2.1 M1.test\n192.0.2.2\tm2.test m2 # m3.test\n")
    monkeypatch.setattr("dualmode.client.srv._HOSTS_FILE", tmp_path / "hosts")
    [record] = await serve({"*": f"0 0 2379 {target}"})("_s._tcp.etcd")
    assert record.host == expected


async def test_a_lookup_needs_no_hosts_file(serve, tmp_path, monkeypatch):
    monkeypatch.setattr("dualmode.client.srv._HOSTS_FILE", tmp_path / "missing")
    [record] = await serve({"*": "0 0 2379 m1.test."})("_s._tcp.etcd")
    assert record.host == "m1.test."
