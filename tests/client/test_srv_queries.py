"""SRV records are read from a name server, through the installed release of dnspython."""

import dns.asyncresolver
import dns.message
import dns.rrset
import trio

from dualmode.client.srv import look_up


async def test_a_record_gives_its_host_and_port(monkeypatch, nursery):
    async def respond():
        data, client = await server.recvfrom(512)
        response = dns.message.make_response(dns.message.from_wire(data))
        response.answer.append(dns.rrset.from_text(response.question[0].name, 60, "IN", "SRV", "0 0 2379 m1.test."))
        await server.sendto(response.to_wire(), client)

    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        resolver = dns.asyncresolver.Resolver(configure=False)
        resolver.port, resolver.nameservers = server.getsockname()[1], ["127.0.0.1"]
        resolver.timeout = resolver.lifetime = 60
        monkeypatch.setattr(dns.asyncresolver, "default_resolver", resolver)
        nursery.start_soon(respond)
        assert list(await look_up("_etcd-client._tcp.test.")) == [("m1.test", 2379)]
