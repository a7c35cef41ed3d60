"""Reports as earlier releases send them."""


def report_of_0_4_0(remedy, **more):
    """Return a report with exactly the fields that release 0.4.0 sends, and that its `ctl` requires."""
    found = {"problem": "no-leader", "severity": "critical", "summary": "no leader", "page": "no-leader.md"}
    return {
        "release": "dualmode 0.4.0",
        "state": "no leader",
        "findings": [found | {"member": "", "evidence": "m1 counts 1.", "remedy": remedy} | more],
        "name": "m1",
        "member_id": "a",
        "cluster_id": "c",
        "log_term": 2,
        "log_index": 9,
        "members": [{"id": one, "client_urls": [f"http://{one}:2379"], "is_voter": True} for one in "abc"],
        "has_details": True,
        "run_id": "r",
    }
