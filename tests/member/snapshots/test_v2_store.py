"""The JSON form of etcd's v2 store: its structure, round trips and invalid input."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.errors import StorageError
from dualmode.member.snapshots.v2_store import ClusterState, decode, encode
from dualmode.peer.member import Member

VOTER = Member(0x77D30EA154280A1C, ("http://127.0.0.1:22480",), "one", ("http://127.0.0.1:1",))
LEARNER = Member(0x76E8D99BA7E21DD7, ("http://a:1", "http://b:1"), is_learner=True)


def test_the_encoding_has_the_structure_that_etcd_expects() -> None:
    """`encode` takes the members, the removed IDs, the cluster version and the index.

    In etcd's v2 store, /0 holds the cluster's state and /1 the user keys.
    """
    store = json.loads(encode([VOTER, LEARNER], [0xDEAD], "3.5.0", 42))
    assert store["CurrentIndex"] == 42
    root = store["Root"]
    assert root["Path"] == "/"
    assert set(root["Children"]) == {"0", "1"}
    cluster = root["Children"]["0"]["Children"]
    assert cluster["version"]["Value"] == "3.5.0"
    assert set(cluster["removed_members"]["Children"]) == {"dead"}
    voter = cluster["members"]["Children"]["77d30ea154280a1c"]["Children"]
    assert json.loads(voter["raftAttributes"]["Value"]) == {"peerURLs": ["http://127.0.0.1:22480"]}
    assert json.loads(voter["attributes"]["Value"]) == {"name": "one", "clientURLs": ["http://127.0.0.1:1"]}
    learner = cluster["members"]["Children"]["76e8d99ba7e21dd7"]["Children"]
    assert json.loads(learner["raftAttributes"]["Value"])["isLearner"] is True
    assert "attributes" not in learner  # it has not published any
    assert voter["attributes"]["Path"] == "/0/members/77d30ea154280a1c/attributes"
    queue = store["WatcherHub"]["EventHistory"]["Queue"]
    assert len(queue["Events"]) == queue["Capacity"]


texts = st.text(max_size=8)
members = st.builds(
    Member,
    st.integers(1, 2**64 - 1),
    st.lists(texts, max_size=3).map(tuple),
    texts,
    st.lists(texts, max_size=3).map(tuple),
    st.booleans(),
)


@pytest.mark.slow
@given(
    st.lists(members, max_size=4, unique_by=lambda member: member.id),
    st.lists(st.integers(1, 2**64 - 1), max_size=4, unique=True),
    st.none() | texts,
)
def test_cluster_state_round_trips(listed: list[Member], removed: list[int], version: str | None) -> None:
    expected = ClusterState(tuple(sorted(listed, key=lambda member: member.id)), tuple(sorted(removed)), version)
    assert decode(encode(listed, removed, version, 7)) == expected


def test_removed_members_may_be_omitted() -> None:
    store = json.loads(encode([VOTER], [], None, 1))
    del store["Root"]["Children"]["0"]["Children"]["removed_members"]
    assert decode(json.dumps(store).encode()) == ClusterState((VOTER,), (), None)


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | texts,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(texts, inner, max_size=2),
    max_leaves=6,
)


@pytest.mark.slow
@given(st.binary(max_size=40) | json_values.map(lambda value: json.dumps(value).encode()))
def test_invalid_input_is_rejected(data: bytes) -> None:
    with pytest.raises(StorageError, match="v2 store"):
        decode(data)


@pytest.mark.slow
@given(st.sampled_from(["members", "removed_members", "version"]), json_values)
def test_arbitrary_node_contents_are_rejected_or_decoded(name: str, value: object) -> None:
    store = json.loads(encode([VOTER], [1], "3.5.0", 1))
    store["Root"]["Children"]["0"]["Children"][name] = value
    try:
        found = decode(json.dumps(store).encode())
    except StorageError:
        return
    assert found.version is None or isinstance(found.version, str)


@pytest.mark.usefixtures("deep_recursion")
def test_excessively_nested_json_is_rejected() -> None:
    with pytest.raises(StorageError):
        decode(b"[" * 200_000)


def test_a_non_string_version_is_rejected() -> None:
    store = json.loads(encode([VOTER], [], "3.5.0", 1))
    store["Root"]["Children"]["0"]["Children"]["version"]["Value"] = 3.5
    with pytest.raises(StorageError, match="not a string"):
        decode(json.dumps(store).encode())
