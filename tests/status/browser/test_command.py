"""After `dualmode status-page`, a browser shows a cluster that requires certificates."""

import subprocess

import pytest

from dualmode import Client
from tests.harness.servers import DUALMODE, make_certificates, start_etcd
from tests.harness.terminal_commands import exported, local_cluster, status_page
from tests.status.browser.screen import needs_browser

pytestmark = [needs_browser, pytest.mark.slow, pytest.mark.full]

#: Makes the page receive what etcd 3.5.30 sends to a user without the root role.
REFUSE_STATUS = """const call = fetch;
window.fetch = async (path, options) => !path.endsWith("/v3/maintenance/status") ? call(path, options)
    : new Response('{"message": "etcdserver: permission denied"}', { status: 403 });"""

#: Adds an alarm as etcd 3.7 writes it, with two spaces.
ADD_ALARM = """const call = fetch;
window.fetch = async (path, options) => !path.endsWith("/v3/maintenance/status") ? call(path, options)
    : Response.json({ ...await (await call(path, options)).json(), errors: ["memberID:1  alarm:NOSPACE"] });"""


def test_it_shows_the_members_and_keys_of_dualmode_cluster(browser, tmp_path):
    with local_cluster(tmp_path) as (instructions, _):
        assert "dualmode status-page" in instructions
        variables = exported(instructions)
        subprocess.run([*DUALMODE, "ctl", "put", "hello", "world"], env=variables, check=True)
        with status_page(**variables) as url:
            browser.open(url)
            browser.wait_for_text("#members", "m1", "m2", "m3", "leader", "up to date")
            browser.press("hello", "#tree")
            browser.wait_for_text("#value pre", "world")
            browser.driver.refresh()
            browser.wait_for_text("#value", "world", without="Delete")
            assert browser.driver.get_cookies() == []

            browser.open(url.partition("?")[0])
            browser.wait_for_text("body", "open the whole URL", without="hello")


@pytest.mark.interop
def test_it_shows_the_keys_of_an_etcd_that_the_certificate_may_read(browser, tmp_path):
    tls = make_certificates(tmp_path / "certificates")
    alice, root = tls.for_user("alice"), tls.for_user("root")
    files = {"ca_file": tls.authority, "cert_file": root.client_certificate, "key_file": root.client_key}
    with start_etcd(tmp_path, tls) as etcd, Client(etcd.url, **files) as client:
        client.put("hers", "first")
        client.put("private", "value")
        with status_page(f"--endpoints={etcd.target}", *alice.client_flags()) as url:
            browser.open(url)
            browser.wait_for_text("#tree", "hers", "private")

            for name in ("root", "alice"):
                client.users.add(name, "password")
                client.users.add_role(name)
                client.users.grant_role(name, name)
            client.users.grant_permission("alice", "hers", access="read")
            client.users.enable()
            browser.open(url)
            browser.wait_for_text("#tree", "hers", without="private")
            browser.wait_for_text("header", "healthy", "alice")
            browser.press("hers", "#tree")
            client.put("hers", "second")
            browser.wait_for_text("#value pre", "second")

            browser.run(ADD_ALARM)
            browser.wait_for_text("#alarms", "NOSPACE")

            browser.run(REFUSE_STATUS)
            browser.wait_for_text("header", "only partly checked")
            browser.wait_for_text("#alarms", "root role")
            client.put("hers", "third")
            browser.wait_for_text("#value pre", "third")

        with status_page(f"--endpoints={etcd.target}", *tls.for_user("unknown").client_flags()) as url:
            browser.open(url)
            browser.wait_for_text("#empty", "do not grant access")
