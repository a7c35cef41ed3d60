"""The rule for which addresses and clusters a proxy may use."""

from __future__ import annotations

from dualmode.proxy.endpoints.allowed_addresses import EndpointInfo, EndpointRule, counts
from dualmode.urls import Url, parse_url

PLAIN, SECURE, OTHER = (parse_url(text) for text in ("http://a:1", "https://b:1", "https://c:1"))


def learned(named: list[Url], *urls: Url) -> list[Url]:
    rule = EndpointRule(named)
    rule.learn(urls)
    return rule.addresses()


def test_named_ones_stay_and_come_first() -> None:
    assert learned([PLAIN], SECURE, PLAIN) == [PLAIN, SECURE]
    assert learned([PLAIN]) == [PLAIN]


def test_named_over_https_is_never_used_over_http() -> None:
    assert learned([SECURE], PLAIN, OTHER) == [SECURE, OTHER]


def test_names_that_come_later_hold_for_what_is_known() -> None:
    rule = EndpointRule()
    rule.learn([PLAIN, OTHER])
    assert rule.addresses() == [PLAIN, OTHER]
    rule.name([SECURE])
    assert rule.addresses() == [SECURE, OTHER]


def test_a_cluster_that_was_served_over_https_is_not_left_for_http() -> None:
    rule = EndpointRule()
    rule.learn([SECURE, OTHER])
    rule.learn([PLAIN, OTHER])
    assert rule.addresses() == [OTHER]


def test_the_first_one_that_says_so_decides_on_the_cluster() -> None:
    rule = EndpointRule([PLAIN])
    rule.learn([SECURE])
    assert not rule.accept(EndpointInfo())
    assert rule.accept(EndpointInfo(5))
    assert not rule.accept(EndpointInfo(6))
    assert rule.refuses(PLAIN, EndpointInfo(5)) == ""
    for target in (PLAIN, SECURE):
        assert "it belongs to cluster 6, and this proxy serves 5" in rule.refuses(target, EndpointInfo(6))


def test_who_does_not_say_is_taken_at_the_operators_word_only() -> None:
    rule = EndpointRule([PLAIN], cluster_id=5)
    rule.learn([SECURE])
    assert rule.refuses(PLAIN, EndpointInfo()) == ""
    assert rule.refuses(SECURE, EndpointInfo()) == "it does not report its cluster ID"


def test_a_loop_is_refused_whoever_named_it() -> None:
    assert EndpointRule([PLAIN]).refuses(PLAIN, EndpointInfo(5, is_loop=True)) == "it leads back to this proxy"


def test_a_list_counts_where_its_member_is_served_at_the_address_it_was_asked_at() -> None:
    assert counts(["10.0.0.1 1"], [["10.0.0.2 1"], ["10.0.0.1 1", "::1 1"]])
    assert not counts(["10.0.0.1 1"], [["10.0.0.1 2"]])
    assert not counts(["10.0.0.1 1"], [])


def test_a_remembered_cluster_gives_way_to_the_one_at_most_configured_endpoints() -> None:
    rule = EndpointRule([PLAIN, SECURE, OTHER], cluster_id=5)
    assert rule.refuses(PLAIN, EndpointInfo(6))
    assert not rule.adopt_new_cluster()
    assert rule.refuses(PLAIN, EndpointInfo(6))
    assert rule.refuses(OTHER, EndpointInfo(6))
    assert rule.adopt_new_cluster()
    assert rule.refuses(PLAIN, EndpointInfo(6)) == ""


def test_a_discovered_endpoint_never_changes_the_cluster() -> None:
    rule = EndpointRule([PLAIN], cluster_id=5)
    rule.learn([SECURE])
    assert rule.refuses(SECURE, EndpointInfo(6))
    assert not rule.adopt_new_cluster()
