"""The status page's assembly, access rules and navigation."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.wait import WebDriverWait

import dualmode
from dualmode import Client
from dualmode.status.browser_page import browser_page
from tests.harness.processes import ServerProcess, free_port, is_listening
from tests.harness.servers import make_certificates
from tests.status.browser.screen import Screen, needs_browser


def test_the_page_is_small_and_loads_no_external_resources() -> None:
    page = browser_page("member", may_write=False)
    assert len(page.body) < 175_000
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


class EmptyPage(BaseHTTPRequestHandler):
    """The page of another server."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


#: A script that tries to use the member at a URL, and returns the attempts that have given it a result.
_USE_MEMBER = """
    const [url, done] = arguments, body = '{"key":"ZXZpbA=="}';
    const isOk = (path, options) => fetch(url + path, options).then(response => response.ok, () => false);
    const attempts = {
        write: isOk("/v3/kv/put", {method: "POST", mode: "no-cors", body}),
        read: isOk("/v3/kv/range", {method: "POST", body}),
        snapshot: isOk("/v3/maintenance/snapshot", {method: "POST", body: "{}"}),
        watches: isOk("/status/watches"),
        metrics: isOk("/metrics"),
        watch: new Promise(end => Object.assign(new WebSocket(url.replace("http", "ws") + "/v3/watch"), {
            onopen: event => { event.target.close(); end(true); }, onerror: () => end(false),
        })),
    };
    Promise.all(Object.values(attempts)).then(results => done(Object.keys(attempts).filter((_, at) => results[at])));
"""


@pytest.fixture
def other_port() -> Iterator[int]:
    # Browsers open idle connections in advance, so each connection needs its own thread.
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage) as site:
        Thread(target=site.serve_forever, daemon=True).start()
        yield site.server_port
        site.shutdown()


@pytest.mark.parametrize(
    ("page_host", "member_host"),
    [("localhost", "127.0.0.1"), ("127.0.0.1", "127.0.0.1"), ("news.test", "127.0.0.1"), ("news.test", "news.test")],
)
def test_a_page_of_another_origin_gets_nothing(
    each_browser: Screen, member: dualmode.Member, client: Client, other_port: int, page_host: str, member_host: str
) -> None:
    each_browser.open(f"http://{page_host}:{other_port}/")
    assert each_browser.driver.execute_async_script(_USE_MEMBER, member.url.replace("127.0.0.1", member_host)) == []
    assert client.get(b"evil") is None


def test_a_page_at_a_rebound_name_gets_nothing(each_browser: Screen, member: dualmode.Member, client: Client) -> None:
    """The script runs in the member's refusal, which has the origin that a page has after its name was rebound."""
    url = member.url.replace("127.0.0.1", "news.test")
    each_browser.open(url)
    each_browser.wait_for_text("body", "--host-whitelist")
    assert each_browser.driver.execute_async_script(_USE_MEMBER, url) == []
    assert client.get(b"evil") is None


def test_a_listed_origin_and_an_advertised_name_have_access(each_browser: Screen, other_port: int) -> None:
    page, port = f"http://127.0.0.1:{other_port}", free_port()
    urls = {"listen_client_urls": f"http://127.0.0.1:{port}", "advertise_client_urls": f"http://m1.test:{port}"}
    with dualmode.Member(cors=page, **urls):  # type: ignore[arg-type]
        each_browser.open(page)
        results = each_browser.driver.execute_async_script(_USE_MEMBER, urls["listen_client_urls"])
        assert results == ["read", "snapshot", "watches", "metrics", "watch"]
        each_browser.open(urls["advertise_client_urls"])
        each_browser.wait_for_text("#tree", "evil")
        each_browser.wait_for_text("#health", "healthy")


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


_NGINX = """
daemon off; master_process off; pid {directory}/pid; events {{}}
http {{
    access_log off; {temporary_paths}
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate {tls.server_certificate};
        ssl_certificate_key {tls.server_key};
        proxy_http_version 1.1;
        proxy_buffering off;
        proxy_set_header Host $http_host;
        proxy_set_header X-Forwarded-Proto https;
        location /etcd/ {{ proxy_pass {url}/; }}
        location = /etcd {{ proxy_pass {url}/; }}
        location / {{ return 404; }}
    }}
}}
"""


@needs_browser
@pytest.mark.skipif(not shutil.which("nginx"), reason="needs Debian's nginx")
def test_the_page_works_under_a_path_of_a_reverse_proxy_with_tls(
    screen: Screen, member: dualmode.Member, client: Client, tmp_path: Path
) -> None:
    port, file, tls = free_port(), tmp_path / "nginx.conf", make_certificates(tmp_path / "certificates")
    paths = "".join(f"{use}_temp_path {tmp_path};" for use in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    file.write_text(_NGINX.format(directory=tmp_path, temporary_paths=paths, port=port, tls=tls, url=member.url))
    nginx = ServerProcess("nginx", ["nginx", "-e", "stderr", "-c", str(file)], tmp_path, partial(is_listening, port))
    nginx.start()
    try:
        for path in ("/etcd/", "/etcd"):
            client.put("colour", "red")
            screen.open(f"https://front.test:{port}{path}")
            screen.wait_for_text("#health", "healthy")
            screen.press("colour", "#tree")
            screen.press("Edit")
            screen.fill("textarea", "blue")
            screen.press("Save")
            screen.wait_for_text("#value pre", "blue")
            screen.element("#space summary").click()
            screen.wait_for_text("#space", "A compaction frees the history")
            assert screen.driver.current_url.endswith(f"{path}#key=colour")
    finally:
        nginx.stop()
