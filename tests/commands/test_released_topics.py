"""Every name that `dualmode help` accepted in 0.8.0 still leads to its subject, as do that release's messages."""

import re
from pathlib import Path

import pytest

from dualmode.commands.help import page_text, topics

ROOT = Path(__file__).parents[2]
#: The heading with which the text for each page's name begins.
PAGES = {
    "api": "Rules of the API, and questions",
    "architecture": "Architecture",
    "authentication": "Authentication",
    "backup": "Backups",
    "backup-check": "Backups fail",
    "backup-format": "The backup format",
    "benchmarks": "Benchmarks",
    "certificates": "A certificate expires or is rejected",
    "clients": "Connecting a client",
    "clusters": "Clusters",
    "concepts": "Concepts",
    "configuration": "Configuration",
    "connections": "Clients are refused",
    "containers": "Containers",
    "control-plane": "As the store of Kubernetes",
    "corruption": "A member's data is damaged",
    "ctl": "Command line",
    "deploying": "Planning a deployment",
    "diagnosis": "Diagnosis",
    "differences": "Differences from etcd",
    "disk-full": "A disk is full",
    "everything-lost": "Restoring a cluster",
    "failover": "Failover",
    "faq": "Frequently asked questions",
    "index": "The dualmode manual",
    "installation": "Installation",
    "json": "JSON and WebSockets",
    "keys": "Keys, watches and leases",
    "keys-deleted": "Keys were deleted or overwritten",
    "kubernetes": "Kubernetes",
    "leases": "Leases, locks and elections",
    "libraries": "Other libraries and applications",
    "limits": "Client limits",
    "lost-writes": "A member has writes that the cluster lacks",
    "manual-clusters": "Recovering a manual cluster",
    "member-down": "A member is down",
    "member-waiting": "A member is waiting to start",
    "membership": "The member list needs attention",
    "metrics": "Metrics",
    "migrating": "Migrating from etcd and back",
    "monitoring": "Monitoring",
    "no-leader": "There is no leader",
    "older-upgrades": "Older upgrades",
    "operations": "Operations",
    "patroni": "Patroni",
    "proxy": "Proxy",
    "python": "Python",
    "python-api": "Python API reference",
    "python-problems": "Python problems",
    "quota": "The store has reached its quota",
    "safety": "Safety arguments",
    "security": "Security model",
    "self-repair": "How an unattended cluster repairs itself",
    "settings": "An option, a clock or a log needs attention",
    "slow": "Requests are slow, or the leader keeps changing",
    "status-page": "Status page",
    "storage": "Storage",
    "systemd": "Three machines under systemd",
    "testing": "Testing",
    "tls": "TLS",
    "tls-rules": "TLS rules and errors",
    "troubleshooting": "Troubleshooting",
    "tutorial": "Tutorial",
    "two-sites": "Two sites",
    "upgrading": "Upgrading",
    "watches": "Watches",
}
#: The problems of each recovery page.
PROBLEMS = {
    "certificates": "certificate-expired certificate-expiring certificate-not-loaded connections-rejected",
    "connections": (
        "descriptors-exhausted connection-limit prefix-nearly-full memory-short memory-limit-low connections-leaking "
        "limit-reached requests-rejected logins-failing "
    ),
    "corruption": "corrupt repeated-repairs store-unreadable auth-differs",
    "disk-full": "disk-full",
    "lost-writes": "lost-writes",
    "member-down": "member-down member-exited member-unstable too-few-members endpoint-down snapshots-failing",
    "member-waiting": "waiting two-clusters",
    "membership": (
        "learner-not-promoted wrong-peer-address other-cluster-calls etcd-outdated discovery-failing "
        "wrong-client-address "
    ),
    "no-leader": "no-leader",
    "quota": "quota-exceeded store-too-large quota-nearly-full store-growing-fast no-compaction",
    "settings": "clock-skew option-ignored auth-disabled audit-log-failing internal-error",
    "slow": (
        "reads-fail disk-hung slow-disk slow-network large-packets-lost overloaded frequent-elections writes-fail "
        "large-reads-slow watches-leaking frequent-logins "
    ),
}
#: Most of these are part of the manual only while a page links to them.
FILES = (
    "CHANGELOG.md CONTRIBUTING.md certs/README.md conf/alerts.yml conf/compose-restore.yml conf/compose.yml "
    "conf/dualmode-backup-check.service conf/dualmode-backup-check.timer conf/dualmode-backup.service "
    "conf/dualmode.service conf/grafana-dashboard.json conf/haproxy-tls.cfg conf/haproxy.cfg conf/helm/Chart.yaml "
    "conf/helm/templates/NOTES.txt conf/helm/templates/_helpers.tpl conf/helm/templates/_pods.tpl "
    "conf/helm/templates/backup.yaml conf/helm/templates/certificates.yaml conf/helm/templates/members.yaml "
    "conf/helm/templates/proxy.yaml conf/helm/values.schema.json conf/helm/values.yaml conf/member-tls.yml "
    "conf/member.yml conf/nginx-tls.conf conf/prometheus.yml conf/proxy.yml conf/three-members.yml "
    "dualmode/api/protos/etcdserverpb/rpc.proto examples/fastapi_service/service.py examples/go/main.go "
    "tests/campaigns/backups/README.md tests/campaigns/comparison/README.md tests/campaigns/damage/README.md "
    "tests/campaigns/differential/README.md tests/campaigns/linearizability/README.md "
    "tests/campaigns/mutation/README.md tests/campaigns/sim/README.md "
)
#: The headings that messages, alerts and example files name, or for whose subject they name the page.
HEADINGS = {
    "certificates": ["Renewing certificates"],
    "clusters": ["Changing all addresses"],
    "configuration": ["Ignored options"],
    "containers": ["Replacing Bitnami's image", "Restoring", "The user"],
    "installation": ["Compiled build", "Platforms"],
    "kubernetes": ["Installing", "Resizing", "Restoring"],
    "limits": ["Connection limits", "Memory", "Prefix quotas"],
    "migrating": ["Going back to etcd", "Version compatibility"],
    "monitoring": ["Setting up Prometheus"],
    "security": ["Audit log"],
    "settings": ["The members reject each other's tokens"],
    "storage": ["Changing the engine"],
    "tls": ["Rotating certificates"],
}


def headings(topic):
    return re.findall(r"^#+ (.*)", page_text(topic) or "", re.MULTILINE)


@pytest.mark.parametrize("form", ["{}", "{}.md", "docs/{}.md#heading"])
def test_a_page_leads_to_its_subject(form):
    assert {name: headings(form.format(name))[:1] for name in PAGES} == {name: [title] for name, title in PAGES.items()}


def test_a_merged_page_is_printed_as_its_whole_section():
    found = headings("watches")
    assert "When a watch stays silent" in found
    assert not {"Compacting", "Leases, locks and elections"} & set(found)


@pytest.mark.parametrize("page", PROBLEMS)
def test_a_problem_leads_to_its_page(page):
    assert {headings(problem)[0] for problem in PROBLEMS[page].split()} == {PAGES[page]}


def test_the_shell_completes_every_name():
    assert {*PAGES, *" ".join(PROBLEMS.values()).split()} <= set(topics())


def test_a_file_is_printed():
    assert [name for name in FILES.split() if page_text(name) != (ROOT / name).read_text()] == []


@pytest.mark.parametrize("topic", HEADINGS)
def test_a_message_leads_to_its_heading(topic):
    assert set(HEADINGS[topic]) <= set(headings(topic))


def test_upgrading_leads_to_the_steps_for_misplaced_data():
    """A member whose data is not in the configured directory names this page."""
    assert "older-upgrades.md#moving-the-data-out-of-an-anonymous-volume" in page_text("upgrading")
