"""A member recognises the hosts of its own list, and of the members that only its peers list so far."""

from types import SimpleNamespace

import trio

from dualmode.errors import PeerError
from dualmode.member.cluster.member_urls import MemberUrls
from dualmode.peer.member import Member
from dualmode.runtime.waking import WakeUp


async def test_only_members_of_this_cluster_count(nursery, autojump_clock):
    async def members(url):
        asked.append(url)
        if url == "down":
            raise PeerError("no response")
        if url == "foreign":
            return 99, [Member(9, ("of another cluster",))]
        return 7, [Member(2, ("outdated",)), Member(6, ("added",))]

    asked, joined, removed, refused = [], {}, set(), WakeUp()
    urls = {2: "known", 3: "down", 4: "foreign", 5: "claimed"}
    peers = {one: SimpleNamespace(peer_urls=(url,), is_remote=url == "claimed") for one, url in urls.items()}
    transport = SimpleNamespace(peers=peers, identity=SimpleNamespace(member_id=1, cluster_id=7))
    membership = SimpleNamespace(get=joined.get, is_removed=removed.__contains__)
    listed = MemberUrls(membership, transport, SimpleNamespace(members=members), ["initial"])
    nursery.start_soon(listed.run, refused)
    await trio.sleep(10)
    assert (set(listed.current()), asked) == ({"known", "down", "foreign", "initial"}, [])

    joined[1] = Member(1, ("own", "http://localhost:2380"))
    for _ in range(10):
        refused.set()
        await trio.sleep(0.1)
    assert (set(listed.current()), len(asked)) == ({"known", "down", "foreign", "added", "own"}, 3)
    removed.add(6)
    assert "added" not in listed.current()
