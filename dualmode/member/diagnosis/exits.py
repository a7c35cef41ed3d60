"""Report to the configured peers why this process exits.

A member in a crash loop cannot be queried, and its peers see only refused connections. With the notice, their diagnosis
has the error. Sending it is best effort, and changes neither the error nor the exit code. Nothing arrives if the
options or the peer certificate are invalid, if no peer is running, or if the process is killed. Peers ignore a process
whose `--initial-cluster-token` or peers are those of another cluster.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from dualmode.config.load import Loaded
from dualmode.config.option import Mode
from dualmode.config.settings import MemberSettings
from dualmode.errors import ConfigError, DualmodeError, LostDataError, PeerError, StartError, reason_of
from dualmode.peer.client import PeerClient
from dualmode.peer.dial import Dialer, local_address, peer_client_tls
from dualmode.peer.exit_notice import EXIT_PATH, ExitNotice
from dualmode.peer.failures import Failure, FailureKind
from dualmode.urls import Url

#: How long a peer that does not respond can delay the exit.
_TIMEOUT_SECONDS: Final = 1.0
_REMOVED: Final = Failure("it was removed from the cluster, but was started with its old data", FailureKind.OLD_DATA)


async def run_and_report(
    settings: MemberSettings, run: Callable[..., Awaitable[None]], *, ready: Callable[[], None]
) -> None:
    """Run a member, and notify its peers if it fails, or finds at its start that it was removed."""
    has_served = trio.Event()

    def announce() -> None:
        has_served.set()
        ready()

    try:
        await run(ready=announce)
    except Exception as error:
        await report_error(settings, error)
        raise
    await trio.lowlevel.checkpoint_if_cancelled()
    if not has_served.is_set():  # Unless it is cancelled, a member returns only after its removal.
        await _notify(settings, _REMOVED)


async def report_error(settings: MemberSettings, error: Exception) -> None:
    """Notify the peers of the error with which this process is about to exit."""
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    # The message of an unexpected exception could hold a stored value.
    text = reason_of(error) if isinstance(error, DualmodeError | OSError) else f"unexpected {type(error).__name__}"
    kind = FailureKind.LOST_DATA if isinstance(error, LostDataError) else FailureKind.EXITED
    await _notify(settings, Failure(text, kind))


def report_unusable_data_dir(loaded: Loaded, error: StartError) -> None:
    """Notify the peers of `error`, if the options are valid and those of a member with peers.

    This runs an event loop of its own, because the member's has not started.
    """
    values = loaded.values
    if loaded.command == Mode.PROXY or values["proxy"] != "off":
        return
    with suppress(ConfigError, StartError):
        settings = loaded.settings(Mode.MEMBER)
        if isinstance(settings, MemberSettings) and (values["initial-cluster"] or values["cluster-hosts"]):
            trio.run(report_error, settings, error)


def is_for_this_cluster(notice: ExitNotice, settings: MemberSettings, member_urls: Iterable[str]) -> bool:
    """Return whether a process outside the member list is configured for the cluster of the member with `settings`.

    Addresses are reused, so a member of another cluster may still list this one's. Its token or other peers differ.
    """
    known_urls = {*member_urls, *map(str, _configured_peers(settings))}
    return notice.token_hash == _token_hash(settings) and known_urls.issuperset(notice.recipients)


def _token_hash(settings: MemberSettings) -> str:
    return hashlib.sha256(settings.cluster.token.encode(errors="replace")).hexdigest()


def _configured_peers(settings: MemberSettings) -> Sequence[Url]:
    cluster = settings.cluster
    if cluster.unattended:
        return cluster.unattended.hosts
    return [url for urls in cluster.initial_cluster.values() for url in urls]


async def _notify(settings: MemberSettings, failure: Failure) -> None:
    cluster = settings.cluster
    own = dict.fromkeys((*cluster.advertise_peer_urls, *cluster.initial_cluster.get(settings.name, ())))
    peers = [url for url in _configured_peers(settings) if url not in own]
    if not peers:
        return
    notice = ExitNotice(settings.name, tuple(map(str, own)), failure, tuple(map(str, peers)), _token_hash(settings))

    async def post(client: PeerClient, url: Url) -> None:
        with suppress(PeerError):
            await client.post_json(str(url), EXIT_PATH, notice.to_json())

    # Neither a signal nor a second failure, as with the same unreadable certificate, may replace the first error.
    with trio.CancelScope(shield=True), suppress(Exception), ExitStack() as stack:
        # An automatic certificate must not be written into a data directory that has just been refused.
        fixtures = stack.enter_context(TemporaryDirectory()) if cluster.peer_tls.is_automatic else ""
        _, tls = peer_client_tls(cluster.peer_tls, Path(fixtures), (*own, *peers), lambda text: None)
        source = local_address(cluster.advertise_peer_urls) if cluster.dials_from_advertised_address else None
        client = PeerClient(tls, _TIMEOUT_SECONDS, dialer=Dialer(local_address=source))
        try:
            async with trio.open_nursery() as nursery:
                for url in peers:
                    nursery.start_soon(post, client, url)
        finally:
            await client.close()
