"""What lasts longer than one test: the session's member, an existing etcd, and the log in a report."""

import pytest

import dualmode
from tests.testing.user_project import run_pytest

pytestmark = pytest.mark.slow

WRITES = """
def test_put(etcd):
    etcd.put("a", "b", lease=etcd.lease(600, keep_alive=False).grant())
    etcd.users.add("ann", "secret")
    {ending}
"""
#: An application that is configured once, and tests that each leave the member in another state.
APPLICATION = """
import pytest

@pytest.fixture(scope="session")
def application(etcd_session_member):
    with etcd_session_member.client() as client:
        yield client
        client.put("the member outlives", "this fixture")

@pytest.mark.parametrize("damage", ["write", "kill", "learner", "authentication", "close", "none"])
def test_shares_an_empty_store(application, etcd, etcd_member, etcd_session_member, damage):
    assert etcd_session_member.is_running and etcd_session_member is etcd_member
    assert (application.count(""), len(application.members())) == (0, 1)
    application.put("a", damage)
    assert etcd.get("a").text == damage
    if damage == "learner":
        etcd.add_member("http://127.0.0.1:1", learner=True)
    elif damage == "authentication":
        etcd.users.add("root", "x")
        etcd.users.add_role("root")
        etcd.users.grant_role("root", "root")
        etcd.users.enable()
    elif damage in ("kill", "close"):
        getattr(etcd_member, damage)()

class TestOtherOptions:
    @pytest.fixture(scope="session")
    def etcd_options(self):
        return {"auto_tls": True}

    def test_get_another_member(self, application, etcd):
        etcd.put("b", "1")
        assert application.get("b") is None
"""
SESSION_ONLY = """
def test_first(etcd_session_member):
    etcd_session_member.client().put("a", "1")

def test_is_not_emptied(etcd_session_member):
    assert etcd_session_member.client().get("a").text == "1"
"""
FAILURES = """
import pytest

@pytest.fixture(scope="session")
def etcd_options():
    return {"log_level": "info"}

def test_passes(etcd_member):
    etcd_member.client().users.add("earlier", "x")

def test_fails(etcd_member):
    etcd_member.stop()
    etcd_member.start()
    assert False

def test_fails_with_a_cluster(etcd_cluster):
    etcd_cluster.members[1].stop()
    assert False

def test_fails_without_a_member():
    assert False
"""


@pytest.mark.full
@pytest.mark.parametrize("ending", ["", "assert False", "raise KeyboardInterrupt"])
def test_an_existing_etcd_is_left_empty(ending, tmp_path):
    with dualmode.Member() as member, member.client() as etcd:
        run_pytest(WRITES.format(ending=ending), tmp_path, "--dualmode-endpoints", member.url)
        assert etcd.status().revision > 1
        assert (etcd.count(""), etcd.leases(), etcd.users.names()) == (0, [], [])


@pytest.mark.full
def test_fixtures_with_session_scope_can_build_on_the_member(tmp_path):
    output = run_pytest(APPLICATION, tmp_path)
    assert "7 passed" in output, output
    assert "error" not in output, output


@pytest.mark.full
@pytest.mark.parametrize("is_external", [False, True])
def test_the_sessions_member_alone_is_not_emptied_between_tests(is_external, tmp_path):
    with dualmode.Member() as member, member.client() as etcd:
        output = run_pytest(SESSION_ONLY, tmp_path, *["--dualmode-endpoints", member.url] * is_external)
        assert "2 passed" in output, output
        assert (etcd.status().revision, etcd.count("")) == (3 if is_external else 1, 0)


@pytest.mark.full
def test_a_failed_test_reports_what_its_members_logged_during_it(tmp_path):
    output = run_pytest(FAILURES, tmp_path)
    single, rest = output.split("_ test_fails_with_a_cluster _")
    cluster, without = rest.split("_ test_fails_without_a_member _")
    assert "Captured log of member default" in single, output
    assert single.count("shutting down") == single.count("ready to serve client requests") == 1, output
    assert "Captured log of member m2 (not running)" in cluster, output
    assert "Captured log of member" not in without, output


@pytest.mark.full
def test_the_sessions_member_keeps_a_port_that_the_system_has_chosen(tmp_path):
    options = """
@pytest.fixture(scope="session")
def etcd_options():
    return {"listen_client_urls": "http://127.0.0.1:0"}
"""
    output = run_pytest(APPLICATION + options, tmp_path, "-k", "close or none")
    assert "2 passed" in output, output
