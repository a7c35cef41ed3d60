"""The status page's assembly, access rules and navigation."""

from __future__ import annotations

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.wait import WebDriverWait

import dualmode
from dualmode import Client
from dualmode.status.browser_page import browser_page
from tests.status.browser.screen import Screen, needs_browser


def test_the_page_is_small_and_loads_no_external_resources() -> None:
    page = browser_page("member", may_write=False)
    assert len(page.body) < 150_000
    assert b"connect-src 'self'" in dict(page.extra_headers)[b"content-security-policy"]
    addresses = page.body.replace(b"http://www.w3.org/2000/svg", b"").split(b"//")
    assert not [one for one in addresses if one.endswith((b"http:", b"https:", b'"', b"'"))]


@needs_browser
def test_a_link_opens_a_key_and_back_returns_to_the_previous_one(
    screen: Screen, member: dualmode.Member, client: Client
) -> None:
    key = "a b/ä%23/\udcff#?".encode(errors="surrogateescape")
    client.put(key, b"found")
    client.put("other", "v")
    screen.open(member.url)
    WebDriverWait(screen.driver, 30).until(lambda driver: driver.title == "m1 | dualmode")
    screen.press("other", "#tree")
    screen.wait_for_text("#value pre", "v")
    screen.press("a b/", "#tree")
    screen.press("ä%23/", "#tree")
    screen.press("\\xff#?", "#tree")
    screen.wait_for_text("#value pre", "found")
    link = screen.driver.current_url
    screen.driver.back()
    screen.driver.back()
    screen.driver.back()
    screen.wait_for_text("#value pre", "v")
    screen.open(link)
    screen.wait_for_text("#value pre", "found")
    assert "#?" in screen.text("#tree [aria-selected]")


@needs_browser
def test_names_values_and_links_are_copied(screen: Screen, member: dualmode.Member, client: Client) -> None:
    client.put("a/key", "its value")
    screen.open(f"{member.url}/#key=a/key")
    for what, copied in (("name", "a/key"), ("value", "its value"), ("link", "#key=a/key")):
        screen.press(f"Copy {what}")
        screen.wait_for_text("#value", "Copied")
        screen.run("document.querySelector('#find input').value = ''; document.querySelector('#find input').focus()")
        screen.type(Keys.CONTROL + "v")
        assert copied in screen.run("return document.querySelector('#find input').value")


class AnotherSite(BaseHTTPRequestHandler):
    """A cross-origin page that sends the kind of request that any form may send."""

    target = ""

    def do_GET(self) -> None:
        script = (
            f"fetch('{self.target}/v3/kv/put', {{method: 'POST', mode: 'no-cors', body: '{{\"key\":\"ZXZpbA==\"}}'}})"
        )
        body = f"<title>sending</title><script>{script}.finally(() => document.title = 'sent')</script>".encode()
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


@needs_browser
def test_a_cross_origin_page_cannot_write(screen: Screen, member: dualmode.Member, client: Client) -> None:
    """`AnotherSite` serves a page whose script posts a put of the key "evil" to the member, then sets its title."""
    AnotherSite.target = member.url
    # Browsers open idle connections in advance, so each connection needs its own thread.
    with ThreadingHTTPServer(("127.0.0.1", 0), AnotherSite) as site:
        Thread(target=site.serve_forever, daemon=True).start()
        screen.driver.get(f"http://localhost:{site.server_port}/")  # a different host is a different origin
        WebDriverWait(screen.driver, 30, 0.1).until(lambda driver: driver.title == "sent")
        site.shutdown()
    assert client.get(b"evil") is None


@needs_browser
def test_the_page_is_read_only_unless_writing_is_allowed(browser: Screen) -> None:
    with dualmode.Member() as member, member.client() as client:
        client.put("a/b", "v")
        browser.open(f"{member.url}/#key=a/b")
        browser.wait_for_text("#value pre", "v")
        buttons = browser.text("#value button")
        assert "Copy value" in buttons
        assert not {"Edit", "Rename", "Delete"} & set(buttons.split())
        browser.press("All keys")
        assert "New key" not in browser.wait_for_text("#value", "1 key")
