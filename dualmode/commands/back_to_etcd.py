"""`dualmode back-to-etcd`, which takes a stopped member's options and converts its data directory for etcd."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from dualmode import datadir
from dualmode.config.load import Loaded, load
from dualmode.config.option import DUALMODE, Mode
from dualmode.config.settings import MemberSettings
from dualmode.ctl.terminal.progress import ProgressPrinter, print_status
from dualmode.datadir_choice import apply_packaged_data_dir
from dualmode.errors import InUseError, StartError, StorageError
from dualmode.member.directory.data_dir_record import read_record
from dualmode.member.startup.conversion.exchange import Exchange
from dualmode.member.startup.conversion.peers import make_client, notify_peers
from dualmode.member.startup.conversion.records import read_returned
from dualmode.member.startup.conversion.to_etcd import convert_to_etcd
from dualmode.peer.identity_headers import release_of
from dualmode.peer.member import Member
from dualmode.runtime import log
from dualmode.storage.directory_lock import lock_if_exists
from dualmode.version import ETCD_VERSION

_HELP: Final = """\
dualmode back-to-etcd [flags]: convert a stopped member's data directory in place, for etcd.

Give it the member's own flags, environment variables or --config-file. etcd then continues as the same
member, with all its data. The other members are notified over their peer ports, so that they accept it.
The command is safe to repeat, also while etcd runs. See `dualmode help migrating`.

Examples:
  # Convert the data directory that this file names.
  dualmode back-to-etcd --config-file member.yml

Exit codes: 0 if the directory has etcd's format, even if a peer was not notified; 1 on an error; 2 if the
configuration is invalid."""
_FORCING: Final = "because etcd would remove all other members at every start"


def main(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    """Run the command and return its exit code. Raises `ConfigError` or `StartError`."""
    loaded = load(Mode.MEMBER, arguments, environ)
    if loaded.has_flag("help") or loaded.has_flag("version"):
        print(_HELP)
        return 0
    apply_packaged_data_dir(loaded)
    settings = loaded.settings(Mode.MEMBER)
    assert isinstance(settings, MemberSettings)
    if settings.cluster.force_new_cluster:
        source = loaded.values.source("force-new-cluster")
        raise StartError(f"cannot go back to etcd with --force-new-cluster, {_FORCING}. Remove {source} first")
    log.configure("warn", "auto")
    for notice in loaded.notices:
        print_status(f"warning: {notice}")
    with TemporaryDirectory() if settings.cluster.peer_tls.is_automatic else nullcontext("") as fixtures:
        client = make_client(settings.cluster, Path(fixtures))
        _convert(settings)
        if (returned := read_returned(settings.member_dir)) is None:
            return 0
        print(_versions_text(returned.cluster_version))
        print("etcd has no status page and no dualmode_* metrics, and `dualmode ctl diagnose` will find less.")
        for line in _differences(loaded, settings):
            print(line)
        if flags := _flags_against_founding(settings, returned.peers):
            print(f"Set {flags}, or etcd will found a new, empty cluster if it loses its data.")
        sys.stdout.flush()
        _report_peers(trio.run(notify_peers, client, returned))
    return 0


def _convert(settings: MemberSettings) -> None:
    """Bring the data directory into etcd's format, from whichever state it is in."""
    data_dir = settings.data_dir.absolute()
    try:
        with lock_if_exists(settings.member_dir):
            originals = Exchange(settings.member_dir, settings.wal_dir).recover()
            listing = datadir.read_listing(settings.data_dir, settings.wal_dir)
            if not listing.has_etcd_data:
                datadir.check_is_member(listing)
                record = read_record(settings.member_dir)
                originals += convert_to_etcd(settings.member_dir, settings.wal_dir, ProgressPrinter())
                if record and record.forced_new_cluster:
                    print_status(f"warning: start etcd without --force-new-cluster, which this member had, {_FORCING}")
    except InUseError:
        raise StartError(f"{data_dir} is in use by a running member: stop the member first") from None
    except StorageError as error:
        raise StartError(str(error)) from error
    print(f"Converted {data_dir} for etcd." if originals else f"{data_dir} already has etcd's format.")
    for path in originals:
        print(f"{path.absolute()} is outdated, holds the old secrets and can be deleted.")


def _versions_text(cluster_version: str | None) -> str:
    if cluster_version is None:
        return "The members had not agreed on a cluster version. Start the version of etcd that the others run."
    major, minor = release_of(cluster_version)
    newer = f" or {major}.{minor + 1}" if (major, minor) < release_of(ETCD_VERSION) else ""
    text = f"Start etcd {major}.{minor}{newer} on it."
    if (major, minor) > (3, 5):
        text += " For an older etcd, start dualmode again and lower the cluster version; see `dualmode help migrating`."
    return text


def _differences(loaded: Loaded, settings: MemberSettings) -> Iterator[str]:
    """Describe each setting in use that etcd lacks, or would not read from the same source."""
    values = loaded.values
    for option in values.given_options():
        source = values.source(option.name)
        if Mode.MEMBER not in option.modes or option.ignored:
            continue
        has_etcd_name = source.text.lower().replace("_", "-").endswith(option.aliases)
        if option.since == DUALMODE and not has_etcd_name:
            yield f"Remove {source}, which etcd lacks: {option.help.partition('. ')[0].removesuffix('.')}."
        elif values["config-file"] and source.kind != "file" and option.name != "config-file":
            yield f"Set {option.name} in the configuration file, because etcd will ignore {source}."
        elif source.kind == "packaged" or source.text.startswith("DUALMODE_"):
            yield f"Pass --{option.name}={values.show(option)}, because etcd will ignore {source}."
    size_bytes, quota_bytes = (settings.member_dir / "snap" / "db").stat().st_size, settings.core.quota_bytes
    if quota_bytes is not None and size_bytes >= quota_bytes:
        yield f"Set --quota-backend-bytes above the database's {size_bytes} bytes, or etcd will refuse writes."


def _flags_against_founding(settings: MemberSettings, peers: Sequence[Member]) -> str:
    """Return the flags that etcd needs if the member's own would describe a cluster of one to it, or else ""."""
    cluster = settings.cluster
    if cluster.unattended is None:
        # The command may have been given only the directory, so the member's name and URLs may be defaults.
        is_founder = len(cluster.initial_cluster) == 1 and not cluster.is_existing
        return "--initial-cluster-state=existing" if peers and is_founder else ""
    entries = [f"{settings.name}={url}" for url in cluster.advertise_peer_urls]
    entries += [f"{peer.name or format(peer.id, 'x')}={url}" for peer in peers for url in peer.peer_urls]
    return f"--initial-cluster={','.join(sorted(entries))} and --initial-cluster-state=existing"


def _report_peers(failures: Mapping[Member, str]) -> None:
    for peer, reason in sorted(failures.items(), key=lambda failure: failure[0].id):
        print_status(f"warning: could not notify the member {peer.name or format(peer.id, 'x')}: {reason}")
    if failures:
        print_status(
            "A dualmode member that was not notified rejects this member's etcd. Repeat this command when it can be "
            "notified, or convert it for etcd too."
        )
