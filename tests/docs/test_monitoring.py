"""Prometheus runs conf/prometheus.yml beside three members, a proxy and a backup job.

No alert may fire during the manual's routine procedures. The alerts wait for minutes, so the series of each incident
are recorded, and promtool then holds them for that long.
"""

import json
import math
import shlex
import shutil

import pytest

from dualmode.embed.member import wait_until
from tests.campaigns.runbooks.page import ROOT, ROTATE_CA, runbooks
from tests.conf.chart import needs
from tests.docs.alert_replay import ALERTS, METRICS, RULES, changed, check_alerts, state_of, without
from tests.docs.incidents import FILL_QUOTA, FUNCTIONS
from tests.docs.reader import open_reader

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(1200), needs("prometheus", "promtool")]

START = """
for n in 1 2 3 4; do ip address add 10.0.0.$n/32 dev lo; done
start_proxy() {
    dualmode proxy --endpoints https://127.0.0.1:12379,https://127.0.0.1:22379,https://127.0.0.1:32379 \\
        --cacert certs/ca.pem --cert certs/proxy.pem --key certs/proxy-key.pem \\
        --listen-metrics-urls http://10.0.0.4:2381 2>>proxy.log &
    proxy=$!
}
start_job() {
    dualmode backup take backups --continuous --listen-metrics-urls http://10.0.0.1:2382 &>>job.log &
    job=$!
}
end() { kill -$1 $2; wait $2 || true; }
# Debian's default storage is outside this directory, and would show the alerts of an earlier run.
prometheus --config.file=prometheus.yml --storage.tsdb.path=series \\
    --web.listen-address=127.0.0.1:9090 2>prometheus.log &
"""
MOVE_LEADER = """
dualmode ctl move-leader $(dualmode ctl endpoint status | awk -F ', ' '$5 == "false" {id = $2} END {print id}'); healthy
"""
IS_HEALTHY = (
    "sum(up) == 5 and sum(etcd_server_has_leader) == 3 and sum(etcd_network_active_peers) == 6 and "
    "min(dualmode_cluster_spare_voters) == 1 and sum(dualmode_proxy_connected) == 1 and "
    "sum(dualmode_backup_last_run_failed) == 0"
)
#: These report a busy test machine.
SPEED_ALERTS = "SlowDisk|EverybodyWaits"


class Deployment:
    """The tutorial's cluster with a proxy, a backup job and Prometheus, in the namespaces of a reader."""

    def __init__(self, reader, directory):
        self.run, self._result = reader.run, directory / "result.json"
        configuration = (ROOT / "conf" / "prometheus.yml").read_text()
        (directory / "prometheus.yml").write_text(configuration.replace("15s", "2s"))
        shutil.copy(ALERTS, directory)
        options = "cluster-size: 3\nlisten-metrics-urls: http://10.0.0.$n:2381\nmax-prefix-keys: app/=100"
        cluster = runbooks(["tutorial"])["4. Start a cluster"].replace("cluster-size: 3", options)
        self.run(f"{FUNCTIONS}{START}{cluster.rstrip()} || true\nstart_proxy; start_job")

    def query(self, expression):
        data, url = shlex.quote(f"query={expression}"), "http://127.0.0.1:9090/api/v1/query"
        self.run(f"curl -sSf --noproxy '*' --retry 6 --retry-connrefused -o result.json --data-urlencode {data} {url}")
        return json.loads(self._result.read_text())["data"]["result"]

    def state_after(self, commands, condition=IS_HEALTHY):
        """Run commands, and return the series that the alerts use from a moment at which `condition` holds."""
        self.run(commands)
        found = []

        def is_reached():
            found[:] = self.query(f'{{__name__=~"{"|".join(METRICS)}"}} and on () ({condition})')
            return found

        wait_until(is_reached, 120, condition)
        state = state_of(found)
        return state | {series: (0, 0) for series in state if "longest_turn" in series}


def follow_routine_procedures(site):
    for _ in range(5):
        site.run(MOVE_LEADER)
    for name in ("m1", "m2", "m3"):
        site.run(f"stop {name}; dualmode ctl put restarting {name}; start {name}; healthy")
    site.run("stop m2; rm -r m2.etcd; start m2; healthy")
    site.run(ROTATE_CA)
    site.run("dualmode ctl compaction 3; dualmode ctl defrag; dualmode backup take backups")
    site.run("end TERM $proxy; start_proxy; end TERM $job; start_job")


def record(site):
    """Return the state of the healthy deployment, and that after each of some real incidents."""
    states = {"first": site.state_after("")}
    follow_routine_procedures(site)
    states["healthy"] = site.state_after("")
    assert not site.query(f'last_over_time(ALERTS{{alertstate="firing",alertname!~"{SPEED_ALERTS}"}}[1h])')
    assert site.query("increase(etcd_server_leader_changes_seen_total[1h]) > 3"), "the handovers were not scraped"

    states["dead job"] = site.state_after("end KILL $job", "up{job=~'.*backup'} == 0 and on () sum(up) == 4")
    wait_until(lambda: site.query('ALERTS{alertname="BackupJobDown"}'), 60, "the alert is pending")
    site.state_after("start_job")
    states["dead proxy"] = site.state_after("end KILL $proxy", "up{job=~'.*proxy'} == 0 and on () sum(up) == 4")
    site.state_after("start_proxy")
    states["quota"] = site.state_after(FILL_QUOTA, f"count(etcd_debugging_server_alarms) and {IS_HEALTHY}")
    site.run("dualmode ctl move-leader $(dualmode ctl member list | awk -F ', ' '$3 == \"m3\" {print $1}')")
    has_elected = "sum(etcd_server_has_leader) == 2 and sum(dualmode_elections_total) > 0"
    is_noticed = "sum(up) == 4 and sum(etcd_network_active_peers) == 2 and sum(dualmode_proxy_connected) == 1"
    states["dead member"] = site.state_after("crash m3", f"{has_elected} and {is_noticed}")
    states["dead cluster"] = site.state_after("crash m1 m2", "sum(up) == 2 and sum(dualmode_proxy_connected) == 0")
    states["waiting"] = site.state_after("rm -r m3.etcd; start m3", "sum(up) == 3")
    states["dead member"] = without(states["dead member"], "alarms|quota")  # Those remain from the previous incident.
    return states


def incidents(states):
    """Yield each incident's state and alerts. Those that were not caused are changes to the recorded series."""
    healthy, m3 = states["healthy"], "10.0.0.3"
    yield states["dead job"], {"BackupJobDown"}
    yield states["dead proxy"], {"ProxyDown"}
    yield states["quota"], {"AlarmRaised", "QuotaNearlyReached"}
    yield states["dead member"], {"MemberDown", "NoSpareVoter"}
    yield without(states["dead member"], m3), {"MemberMissing", "NoSpareVoter"}
    yield states["dead cluster"], {"ClusterDown", "MemberDown", "ProxyDisconnected"}
    yield without(healthy, 'job="etcd"'), {"ClusterDown"}
    yield states["waiting"], {"NoLeader", "MemberDown", "MemberWaiting", "ProxyDisconnected"}
    yield rejoining(states), {"MemberWaiting", "NoSpareVoter"}
    for alert, *change in (
        ("NoLeader", f"has_leader.*{m3}", 0),
        ("LostWrites", "has_lost_writes", 1),
        ("RepeatedRepairs", "recent_repairs", 2),
        ("PrefixNearlyFull", "prefix_keys", 95),
        ("DiskFull", "disk_full", 1),
        ("SlowDisk", r'fsync.*le="\+Inf"', 10**6, 100),
        *(("KeepsRestarting", f"process_start.*{job}", 0, 60) for job in (m3, "proxy", "backup")),
        ("LeaderChanges", "dualmode_elections", 0, 1),
        ("ProposalsFail", "proposals_failed", 0, 1),
        ("EverybodyWaits", "longest_turn", 1),
        ("AuditRecordsDropped", "records_dropped", 0, 1),
        *(("CertificateEnds", f"certificate_expiry.*ca.pem.*{job}", 86_400) for job in ("etcd", "proxy", "backup")),
        ("BackupFailing", "last_run_failed", 1),
        ("BackupLagging", "backup_changes", 0),
        ("NoBackup", "last_success", -86_400),
    ):
        yield changed(healthy, *change), {alert}


def rejoining(states):
    """Return the state in which m3 waits to start while the others serve."""
    return states["dead member"] | without(states["waiting"], r"10\.0\.0\.[124]")


def renamed(state, names):
    for old, new in names.items():
        state = {series.replace(f'job="{old}"', f'job="{new}"'): value for series, value in state.items()}
    return state


def replay(states, directory):
    healthy, fired = states["healthy"], set()
    check_alerts(directory, [(states["first"], 10), (healthy, 90)], set())
    for rebooting in (states["dead member"], rejoining(states), states["dead job"], states["dead proxy"]):
        check_alerts(directory, [(healthy, 10), (rebooting, 4), (healthy, 20)], set())
    for state, alerts in incidents(states):
        check_alerts(directory, [(healthy, 10), (state, 25)], alerts)
        fired |= alerts
    assert fired == {rule["alert"] for rule in RULES}
    check_alerts(directory, [(healthy, 10), (without(healthy, "backup"), 25 * 60)], {"NoBackup"})

    first, etcd = (without(states[name], "dualmode_elections") for name in ("first", "healthy"))
    check_alerts(directory, [(etcd, 10), (changed(etcd, "leader_changes", 0, 1), 10)], {"LeaderChanges"})
    check_alerts(directory, [(first, 10), (changed(etcd, "leader_changes", 9), 90)], set())  # after restarts

    former = {"etcd": "dualmode", "dualmode-backup": "backup"}
    before = renamed(healthy, former), 10
    check_alerts(directory, [before, (renamed(states["dead job"], former), 10)], {"BackupJobDown"})
    check_alerts(directory, [before, (renamed(states["dead member"], former), 10)], {"MemberDown", "NoSpareVoter"})
    check_alerts(directory, [before, (healthy, 25 * 60)], set())


@pytest.mark.parametrize(("reporter", "alerts"), [("etcd", set()), ("dualmode", {"MemberMissing"})])
def test_a_removed_member_that_etcd_still_reports_is_not_missing(tmp_path, reporter, alerts):
    state = {
        'dualmode_cluster_spare_voters{job="etcd",instance="dualmode"}': (1, 0),
        f'etcd_network_active_peers{{job="etcd",instance="{reporter}",Remote="3"}}': (0, 0),
    }
    check_alerts(tmp_path, [(state, 25)], alerts)


def restarting(job, up_minutes, down_minutes, times):
    """Return the periods of a process that runs for a while, and is then restarted again and again."""
    up, start = (f'{name}{{job="{job}",instance="one"}}' for name in ("up", "process_start_time_seconds"))
    periods = [({up: (1, 0), start: (0, 0)}, 10)]
    for number in range(1, times + 1):
        periods += [({up: (0, 0)}, down_minutes)] * bool(down_minutes)
        periods += [({up: (1, 0), start: (number, 0)}, up_minutes)]
    return periods


@pytest.mark.parametrize("job", ["etcd", "dualmode-proxy", "dualmode-backup"])
@pytest.mark.parametrize(
    ("up_minutes", "down_minutes", "times"),
    [(1, 0, 9), (1, 1, 5), (1, 4, 2), (30, 0, 11)],
    ids=["between scrapes", "half of the time", "with a long back-off", "twice an hour"],
)
def test_a_crash_loop_raises_an_alert(tmp_path, job, up_minutes, down_minutes, times):
    check_alerts(tmp_path, restarting(job, up_minutes, down_minutes, times), {"KeepsRestarting"})


@pytest.mark.parametrize(
    ("up_minutes", "down_minutes", "times", "alerts"),
    [(2, 1, 3, set()), (8, 4, 2, set()), (20, 9, 1, {"MemberDown"})],
    ids=["three restarts", "two reboots", "one outage"],
)
def test_a_few_restarts_are_no_crash_loop(tmp_path, up_minutes, down_minutes, times, alerts):
    check_alerts(tmp_path, restarting("etcd", up_minutes, down_minutes, times), alerts)


@pytest.mark.parametrize(("minutes", "alerts"), [(4, set()), (8, {"BackupLagging"})])
def test_a_job_has_five_minutes_to_store_its_first_changes(tmp_path, minutes, alerts):
    state = {"process_start_time_seconds": (0, 0), "dualmode_backup_changes_timestamp_seconds": (math.nan, 0)}
    check_alerts(tmp_path, [(state, minutes)], alerts)


def test_each_alert_fires_for_its_incident_and_none_for_a_routine_procedure(tmp_path):
    with open_reader(tmp_path) as reader:
        states = record(Deployment(reader, tmp_path))
    (tmp_path / "states.json").write_text(json.dumps(states, indent=1))  # It helps to investigate a failure.
    replay(states, tmp_path)
