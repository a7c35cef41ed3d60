"""The generator of the archived backup locations. It runs a given release as the member and as the job.

    python -m tests.system.formats.make_backups ../release/.venv/bin/dualmode \
        tests/system/formats/backups/COMMIT [--continuous]

The first release had no backups. Existing archives never change.
"""

from __future__ import annotations

import json
import subprocess
import tempfile
from pathlib import Path

import click

from tests.harness.servers import start_member
from tests.harness.waiting import eventually
from tests.system.formats.facts import ROOT, MemberConnection, all_facts
from tests.system.formats.make import FLAGS, PACK, fill, fill_more, make_users


def restorable_facts(connection):
    """Return, as JSON would store them, the facts that every restore preserves."""
    facts = all_facts(connection, [])
    facts["leases"] = {lease: row for lease, row in facts["leases"].items() if row[1]}
    return json.loads(json.dumps({name: facts[name] for name in ("keys", "leases", "users", "roles", "auth")}))


def write_location(program, work, is_continuous):
    """Store two backups in `work`/backups, each with a chain if `is_continuous`. Return the newest state's facts."""
    location = work / "backups"
    with (
        start_member((*program, "member"), "source", work, flags=FLAGS) as server,
        MemberConnection(server.target) as connection,
    ):
        fill(connection)
        make_users(connection)
        take = [*program, "backup", "take", location, "--endpoints", server.target, "--user", ":".join(ROOT)]
        for number in range(2):
            if is_continuous:
                _record_chain(take, connection, location, number)
            else:
                _change(connection, number)
                subprocess.run(take, check=True, timeout=120)
        return restorable_facts(connection)


def _record_chain(take, connection, location, number):
    with subprocess.Popen([*take, "--continuous", "--upload-every=200ms"]) as job:
        try:
            eventually(lambda: len(list(location.glob("*.db"))) > number, "the backup is stored")
            revision = _change(connection, number)
            eventually(lambda: any(location.glob(f"changes/*-{revision}_*")), "the changes are stored")
        finally:
            job.terminate()


def _change(connection, number):
    fill_more(connection, 10)
    connection.call("KV", "DeleteRange", key=b"more/2", range_end=b"more/5")
    connection.call("Lease", "LeaseGrant", ID=100 + number, TTL=1_000_000)
    return connection.call("KV", "Put", key=b"lock/%d" % number, lease=100 + number).header.revision


@click.command()
@click.argument("program", type=click.Path(exists=True, resolve_path=True))
@click.argument("output", type=click.Path(path_type=Path))
@click.option("--continuous", is_flag=True, help="Record the changes after each backup.")
def main(program, output, continuous):
    """Write a location with PROGRAM, and archive it as OUTPUT.tar.xz, next to its facts."""
    with tempfile.TemporaryDirectory(prefix="formats-") as work:
        facts = write_location([program], Path(work), continuous)
        subprocess.run([*PACK, "-C", Path(work, "backups"), "-cJf", f"{output}.tar.xz", "."], check=True)
    output.with_suffix(".json").write_text(json.dumps(facts) + "\n")


if __name__ == "__main__":
    main()
