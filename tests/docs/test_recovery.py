"""The tutorial and the recovery pages work as written, and print what they show.

Each page is pasted into a shell after its problem has been caused. There are two exceptions: the CORRUPT alarm is
raised through the API, and the page on slow requests runs on a healthy cluster.
"""

import re
from pathlib import Path

import pytest
import yaml

from tests.campaigns.runbooks.page import PAGES, ROOT, runbooks
from tests.docs.headings import anchors
from tests.docs.incidents import FILL_QUOTA, FUNCTIONS
from tests.docs.reader import open_reader, shows

#: Certificates of a year with 3 days left. Those that were issued for only 3 days would need no warning yet.
AGE_CERTIFICATES = """rm certs/{server,peer}*; $PYTHON -c 'import datetime
from dualmode.commands.certs import certificates
from dualmode.commands.certs import command as certs
certificates._BACKDATED = datetime.timedelta(days=362)
certs.main(["create", "--days=3"])'"""
#: The alarm of a check in which no majority agrees, which no member repairs by itself.
RAISE_CORRUPT = """$PYTHON -c 'import httpx, ssl
context = ssl.create_default_context(cafile="certs/ca.pem")
context.load_cert_chain("certs/client-root.pem", "certs/client-root-key.pem")
alarm = {"action": "ACTIVATE", "alarm": "CORRUPT"}
url = "https://127.0.0.1:12379/v3/maintenance/alarm"
httpx.post(url, json=alarm, verify=context, trust_env=False, timeout=60).raise_for_status()'"""
#: m1 misses a write, and is forced while the members that have it are down.
LOSE_A_WRITE = """
stop m1; dualmode ctl put orders/17 paid; crash m3; lose m2
start m1 --force-new-cluster; until dualmode ctl get hello; do sleep 1; done
start m2; start m3
"""
DELETE_KEYS = """
dualmode ctl put app/users/anna 1; dualmode ctl put app/users/ben 2; dualmode backup take backups
deleted=$(dualmode ctl del --prefix app/ -w fields | awk '/"Revision"/ {print $3}')
"""
LAST_REVISION = """last=$(dualmode ctl get hello -w fields | awk '/"Revision"/ {print $3}')"""


@pytest.fixture
def reader(tmp_path):
    with open_reader(tmp_path) as reader:
        yield reader


def start_cluster(reader, preparation=""):
    reader.run(f"{FUNCTIONS}{preparation}\n{runbooks(['tutorial'])['4. Start a cluster'].rstrip()} || true")


def recover(reader, page, before=None, value="world", **options):
    reader.follow(f"recover/{page}", before or {}, **options)
    reader.run("dualmode ctl get hello", f"... hello {value}")


@pytest.mark.full
def test_the_tutorial(reader):
    reader.follow("tutorial")


@pytest.mark.full
def test_the_pages_for_failed_members(reader):
    start_cluster(reader)
    wait = "crash m1 m2 m3; start m1 --cluster-witness-timeout 0; start m2 --cluster-witness-timeout 0"
    recover(reader, "member-waiting", {"Symptom": wait})
    recover(reader, "member-down", {"Symptom": "rm -r m3.etcd"})
    recover(reader, "corruption", {"Symptom": RAISE_CORRUPT, "2. Replace the member that differs": "stop m3"})
    recover(reader, "no-leader", {"Symptom": "lose m2 m3", "1. Force the survivor that the remedy names": "stop m1"})


def restore_all(reader):
    """Rewind to before the deletion, back that up, undo the restore, and then lose everything."""
    before = {
        "Rewinding a cluster": LAST_REVISION,
        "Undoing a restore": "dualmode ctl get app/users/ben | grep 2",
        "After a total loss": '[ -z "$(dualmode ctl get app/users/ben)" ]; lose m1 m2 m3',
    }
    reader.follow("recover/restoring", before, {"811": "$((deleted - 1))", "830": "$last"})


@pytest.mark.slow
def test_the_restore_page_brings_back_deleted_keys(reader):
    start_cluster(reader)
    reader.run(DELETE_KEYS + "dualmode ctl put other 1")  # The page shows its counts in the plural.
    restore_all(reader)
    reader.run("dualmode ctl get app/users/ben", "... app/users/ben 2")


@pytest.mark.full
def test_the_pages_for_lost_data(reader):
    start_cluster(reader)
    recover(reader, "lost-writes", {"Symptom": LOSE_A_WRITE})
    revisions = {"811": "$((deleted - 1))", "812": "$deleted"}
    compact = """dualmode ctl del --prefix app/; dualmode ctl put other 1
        dualmode backup take backups; dualmode ctl compaction $((deleted + 3))"""
    before = {"Undoing the change": DELETE_KEYS, "If the revision has been compacted": compact}
    recover(reader, "keys-deleted", before, replaced=revisions)
    restore_all(reader)
    reader.run("dualmode ctl get app/users/ben", "... app/users/ben 2")
    wipe = "lose m1 m2 m3; start m1; start m2; start m3; healthy; dualmode backup take backups || true"
    restore = "dualmode restore backups --candidate $(ls backups | grep db$ | tail -n 2 | head -n 1) --apply"
    recover(reader, "backup-check", {"Several histories": wipe, "2. If the wipe was an accident, restore": restore})


@pytest.mark.full
def test_the_pages_for_space_speed_and_certificates(reader):
    start_cluster(reader, "mkdir m1.etcd; mount -t tmpfs -o size=100m,mode=700 tmpfs m1.etcd")
    fill = "cat /dev/zero >m1.etcd/filler || true"
    recover(reader, "disk-full", {"Symptom": fill, "2. Enlarge the volume, or remove other files": "rm m1.etcd/filler"})
    recover(reader, "slow")
    recover(reader, "membership")
    recover(reader, "connections")
    recover(reader, "settings")
    recover(reader, "certificates", {"Symptom": AGE_CERTIFICATES})
    raised = f"{FILL_QUOTA}; stop m2; ETCD_QUOTA_BACKEND_BYTES=16000000 start m2"
    recover(reader, "quota", {"Symptom": FILL_QUOTA, "Raising the quota": raised}, value="again")


def test_every_recovery_page_is_run_and_listed():
    pages = {page.stem for page in (ROOT / "docs" / "recover").glob("*.md")}
    run_here = re.findall(r'(?:recover\(\s*reader,\s*"|follow\("recover/)([\w-]+)"', Path(__file__).read_text())
    run_here.append("container-data")  # tests/system/platforms/test_podman.py runs it.
    assert pages == {*run_here, *(page.removeprefix("recover/") for page in PAGES if page.startswith("recover/"))}
    assert pages == set(re.findall(r"recover/([\w-]+)\.md", (ROOT / "docs" / "troubleshooting.md").read_text()))


def test_each_alert_links_to_its_page():
    for rule in yaml.safe_load((ROOT / "conf" / "alerts.yml").read_text())["groups"][0]["rules"]:
        template = rule["annotations"]["runbook_url"].removeprefix("{{ $externalLabels.manual }}")
        for branch in (r"\1", r"\2"):
            page, _, anchor = re.sub("{{ if .*? }}(.*){{ else }}(.*){{ end }}", branch, template).partition("#")
            assert anchor in {"", *anchors(ROOT / page)}


def test_output_must_match_the_example_apart_from_numbers_and_omissions():
    assert shows("first\nm1 is at 14\n", "... m1 is at  7")
    assert not shows("m2 is at 14", "m1 is at 14")
    assert not shows("OK\nError", "OK")
