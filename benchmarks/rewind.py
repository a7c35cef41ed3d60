"""The CPU time of preparing a restore from 1 KiB writes to 10,000 keys, without download or decryption."""

from __future__ import annotations

import hashlib
import os
import tempfile
import time
from pathlib import Path

import click

from dualmode.api import mvccpb
from dualmode.backups.format.folded_snapshots import row_name
from dualmode.backups.format.names import backup_name, stem_of
from dualmode.backups.format.segments import Contents, Mark, Segment, encode
from dualmode.backups.locations.directory import Directory
from dualmode.backups.restoring.past import Past
from dualmode.backups.restoring.state_file import export_state
from dualmode.ctl.terminal.progress import ProgressPrinter
from dualmode.storage.bbolt.writer import Writer

_KEYS = 10_000
_SEGMENT_REVISIONS = 7000


def _write_chain(directory: Path, revisions: int) -> None:
    name, value = backup_name(time.time(), 0, False), os.urandom(1024)
    with open(directory / name, "w+b") as file:
        writer = Writer(file)
        for bucket in (b"key", b"meta"):
            with writer.bucket(bucket):
                pass
        writer.finish()
        file.seek(0)
        file.write(hashlib.sha256(file.read()).digest())
    for number, after in enumerate(range(0, revisions, _SEGMENT_REVISIONS)):
        last = min(revisions, after + _SEGMENT_REVISIONS)
        writes = (
            mvccpb.KeyValue(key=b"key/%d" % (at % _KEYS), value=value, create_revision=1, mod_revision=at, version=1)
            for at in range(after + 1, last + 1)
        )
        rows = [(row_name(kv.mod_revision), kv.SerializeToString()) for kv in writes]
        contents = Contents(rows, [Mark(time.time(), last)], {})
        segment, data = encode(Segment(stem_of(name), "0", number, after, last), contents, ())
        Directory(directory).write(segment.path, data)


@click.command()
@click.option("--revisions", type=click.IntRange(1), default=500_000, help="Length of the chain.")
def main(revisions: int) -> None:
    """Measure the CPU time of preparing a restore from a chain of changes."""
    with tempfile.TemporaryDirectory() as directory:
        _write_chain(Path(directory), revisions)
        started = time.process_time()
        with Past(Directory(Path(directory)), None, progress=ProgressPrinter()) as past:
            state = past.find(None)
            keys = export_state(past, state, state.revision, None)
        print(f"{revisions} revisions, {keys.total} keys: {time.process_time() - started:.1f} CPU s")
