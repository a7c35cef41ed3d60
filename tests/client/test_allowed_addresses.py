"""The rule for which addresses and clusters a proxy may use."""

from __future__ import annotations

import pytest

from dualmode.client.allowed_addresses import OTHER_CLUSTER_DIALS, EndpointInfo, EndpointRule, counts
from dualmode.urls import Url, parse_url

PLAIN, SECURE, OTHER = (parse_url(text) for text in ("http://a:1", "https://b:1", "https://c:1"))


def addresses_after_discovery(configured: list[Url], *urls: Url) -> list[Url]:
    rule = EndpointRule(configured)
    rule.learn(urls)
    return rule.addresses()


def test_configured_endpoints_are_kept_and_come_first() -> None:
    """The helper takes the configured endpoints, then the discovered ones, and returns those that a proxy may use."""
    assert addresses_after_discovery([PLAIN], SECURE, PLAIN) == [PLAIN, SECURE]
    assert addresses_after_discovery([PLAIN]) == [PLAIN]


def test_an_endpoint_configured_with_https_is_never_used_over_http() -> None:
    """With an https endpoint configured, the discovered http URL (`PLAIN`) is dropped and the https one is kept."""
    assert addresses_after_discovery([SECURE], PLAIN, OTHER) == [SECURE, OTHER]


def test_endpoints_configured_later_override_discovered_ones() -> None:
    """`learn` sets the discovered endpoints and `name` the configured ones. An https one excludes http (`PLAIN`)."""
    rule = EndpointRule()
    rule.learn([PLAIN, OTHER])
    assert rule.addresses() == [PLAIN, OTHER]
    rule.name([SECURE])
    assert rule.addresses() == [SECURE, OTHER]


def test_discovery_never_downgrades_an_https_cluster_to_http() -> None:
    """`learn` replaces the discovered endpoints. Once all have used https, an http one (`PLAIN`) is ignored."""
    rule = EndpointRule()
    rule.learn([SECURE, OTHER])
    rule.learn([PLAIN, OTHER])
    assert rule.addresses() == [OTHER]


def test_the_first_reported_cluster_id_is_pinned() -> None:
    """`EndpointInfo(n)` is a probe that reported cluster ID n. `accept` returns whether it pinned that ID.

    `refuses` returns the reason for not using an endpoint, or an empty string.
    """
    rule = EndpointRule([PLAIN])
    rule.learn([SECURE])
    assert not rule.accept(EndpointInfo())
    assert rule.accept(EndpointInfo(5))
    assert not rule.accept(EndpointInfo(6))
    assert rule.refuses(PLAIN, EndpointInfo(5)) == ""
    for target in (PLAIN, SECURE):
        assert "it belongs to cluster 6, and this proxy serves 5" in rule.refuses(target, EndpointInfo(6))


def test_an_endpoint_without_a_cluster_id_is_accepted_only_if_configured() -> None:
    """`PLAIN` is configured and `SECURE` is discovered. `refuses` returns the reason, or an empty string."""
    rule = EndpointRule([PLAIN], cluster_id=5)
    rule.learn([SECURE])
    assert rule.refuses(PLAIN, EndpointInfo()) == ""
    assert rule.refuses(SECURE, EndpointInfo()) == "it does not report its cluster ID"


def test_an_endpoint_that_leads_back_to_the_proxy_is_refused_even_if_configured() -> None:
    assert EndpointRule([PLAIN]).refuses(PLAIN, EndpointInfo(5, is_loop=True)) == "it leads back to this proxy"


def test_a_member_list_is_trusted_only_if_it_includes_the_queried_address() -> None:
    """`counts` takes the queried "IP port" addresses, and those of each advertised URL, and looks for an overlap."""
    assert counts(["10.0.0.1 1"], [["10.0.0.2 1"], ["10.0.0.1 1", "::1 1"]])
    assert not counts(["10.0.0.1 1"], [["10.0.0.1 2"]])
    assert not counts(["10.0.0.1 1"], [])


def test_a_saved_cluster_id_yields_to_the_majority_of_configured_endpoints() -> None:
    """`refuses` also records the cluster ID that an endpoint reported. Two of three must report 6 to replace 5."""
    rule = EndpointRule([PLAIN, SECURE, OTHER], cluster_id=5)
    for dials in (0, OTHER_CLUSTER_DIALS - 1, OTHER_CLUSTER_DIALS):
        assert all(rule.refuses(url, EndpointInfo(6)) for url in [PLAIN] * OTHER_CLUSTER_DIALS + [OTHER] * dials)
        assert rule.adopt_new_cluster() == (dials == OTHER_CLUSTER_DIALS)
    assert rule.refuses(PLAIN, EndpointInfo(6)) == ""


def test_a_discovered_endpoint_never_changes_the_cluster() -> None:
    """`SECURE` is only discovered (`learn`), so its report of cluster 6 is no vote for replacing cluster 5."""
    rule = EndpointRule([PLAIN], cluster_id=5)
    rule.learn([SECURE])
    assert all(rule.refuses(SECURE, EndpointInfo(6)) for _ in range(OTHER_CLUSTER_DIALS))
    assert not rule.adopt_new_cluster()


@pytest.mark.parametrize(
    ("revisions", "follows_any", "is_followed"),
    [((9, 9), False, False), ((9, 10), False, True), ((0, 0), False, False), ((1, 1), True, True)],
)
def test_a_new_cluster_is_followed_only_if_a_member_has_reached_the_revision(revisions, follows_any, is_followed):
    urls = [parse_url(f"http://{name}:1") for name in "ab"]
    rule = EndpointRule(urls, follows_new_cluster=True)
    rule.follows_any_cluster = follows_any
    for revision in (10, 8):
        rule.accept(EndpointInfo(1, revision=revision))
    for url, revision in [*zip(urls, revisions, strict=True)] * OTHER_CLUSTER_DIALS:
        reason = rule.refuses(url, EndpointInfo(2, revision=revision))
    assert ("set --follow-any-cluster" in reason) != is_followed
    assert (rule.adopt_new_cluster(), rule.revision) == (is_followed, 0 if is_followed else 10)


@pytest.mark.parametrize("is_other_process", [False, True])
def test_a_cluster_that_awaits_a_restore_is_followed_but_never_serves_keys_at_a_lower_revision(is_other_process):
    rule, empty = EndpointRule([PLAIN], follows_new_cluster=True), EndpointInfo(2, revision=1)
    waiting = empty._replace(awaits_restore=True)
    rule.accept(EndpointInfo(1, revision=10))
    assert [rule.depends_on_restore(info) for info in (empty, EndpointInfo(1, revision=1))] == [True, False]
    assert all(rule.refuses(PLAIN, waiting) for _ in range(OTHER_CLUSTER_DIALS))
    assert rule.follow(2) if is_other_process else rule.adopt_new_cluster()
    assert (rule.refuses(PLAIN, waiting), rule.accept(waiting), rule.depends_on_restore(empty)) == ("", False, True)
    for revision in (1, 9):  # --await-restore was removed instead.
        assert "its revision is lower" in rule.refuses(PLAIN, EndpointInfo(2, revision=revision))
    assert rule.refuses(PLAIN, EndpointInfo(2, revision=10)) == ""
    rule.accept(EndpointInfo(2, revision=10))
    assert rule.refuses(PLAIN, empty) == "", "a member may lag"
