"""The list of the leaders that wrote a store's revisions."""

from contextlib import closing

import pytest

from dualmode.storage import authors
from dualmode.storage.authors import MAX_AUTHORS, Author, author_of, decode, encode, ended_at
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store


@pytest.fixture
def stores(tmp_path):
    with closing(Backend.open(tmp_path / "a")) as first, closing(Backend.open(tmp_path / "b")) as second:
        yield Store(first), Store(second)


def apply(store, term, *requests, knows_authors=True):
    """Apply entries of `term`, of which each that is not empty writes one revision."""
    for request in requests:
        index = store.applied_index + 1
        store.begin_batch()
        if knows_authors:
            authors.note_entry(store, index, term, store.applied_term, request)
        if request:
            store.put(b"key", request)
        store.end_batch(index, term)


def ids_of(store):
    """Return the author of each revision that has a write."""
    return [author_of(authors.read(store), revision) for revision in range(2, store.revision + 1)]


def test_an_author_is_named_by_the_first_request_of_its_term(stores):
    for store, request in zip(stores, (b"x", b"y"), strict=True):
        apply(store, 2, b"", b"", b"a", b"", b"b")
        apply(store, 3, b"", request, b"c")
    (a, b, x, c), other = map(ids_of, stores)
    assert (a, x, other[:2]) == (b, c, [a, b])
    assert len({0, a, x, other[2]}) == 4


def test_a_term_that_an_earlier_release_has_applied_is_not_given_to_the_author_before_it(stores):
    store, _ = stores
    apply(store, 2, b"", b"a")
    apply(store, 3, b"", b"b", knows_authors=False)
    apply(store, 3, b"c")
    assert ids_of(store) == [0, 0, 0]
    apply(store, 4, b"", b"d")
    assert [bool(one) for one in ids_of(store)] == [False, False, False, True]


@pytest.mark.parametrize("missed", [1, 2])
def test_a_member_that_was_rolled_back_within_a_term_names_no_other_author_than_its_peers(stores, missed):
    store, peer = stores
    requests = b"", b"a", b"b", b"", b"c"
    apply(peer, 2, *requests)
    for number, request in enumerate(requests):
        apply(store, 2, request, knows_authors=number != missed)
    assert ids_of(store) == ([0, 0, 0] if missed == 1 else ids_of(peer))


def test_elections_without_writes_displace_no_author(stores):
    store, _ = stores
    apply(store, 2, b"", b"a")
    apply(store, 3, b"", b"b")
    before = ids_of(store)
    for term in range(4, 4 + MAX_AUTHORS):
        apply(store, term, b"")
    assert (ids_of(store), len(authors.read(store))) == (before, 3)


def test_a_shortened_list_keeps_its_first_author_without_extending_it():
    found = decode(encode([Author(1), *(Author(number, number, number) for number in range(1, 1000))]))
    assert (len(found), found[0].id, author_of(found, 500), author_of(found, 999)) == (MAX_AUTHORS, 1, 0, 998)


def test_a_copy_claims_nothing_beyond_its_end():
    ended = decode(ended_at(encode([Author(1, 2, 11), Author(5, 3, 22)]), 4), term=9)
    assert [author_of(ended, revision) for revision in (1, 4, 5, 6)] == [0, 11, 0, 0]
    assert ended_at(b"", 4) == ended_at(b"malformed", 4) == b""


@pytest.mark.parametrize(("term", "expected"), [(3, [11, 22]), (4, [11, 0])])
def test_a_copy_of_a_store_that_an_earlier_release_has_continued_omits_the_last_author(term, expected):
    ended = decode(ended_at(encode([Author(1, 2, 11), Author(5, 3, 22)]), 9, term))
    assert [author_of(ended, revision) for revision in (5, 9)] == expected
