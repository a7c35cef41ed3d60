"""`dualmode status-page`, which serves a cluster's status page on loopback, with the credentials of `ctl`.

This module turns the flags of `ctl` into the settings of a proxy. `proxy/operator_page.py` has that proxy's routes. The
functions import what they need, because help and shell completion load this module too.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dualmode import errors
from dualmode.client.status import CallError
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import UsageError, boolean, number
from dualmode.ctl.invocation.global_flags import GLOBAL_FLAGS, IGNORED_FLAGS, OUTPUT_FLAGS

if TYPE_CHECKING:
    from dualmode.config.settings import ProxySettings
    from dualmode.ctl.invocation.call import Call
    from dualmode.ctl.invocation.concurrent_session import ConcurrentSession
    from dualmode.ctl.invocation.global_flags import GlobalOptions


def _serve(call: Call, words: tuple[str, ...], port: int, allow_writes: bool) -> int:
    if words:
        raise UsageError("status-page takes no arguments; name the cluster with --endpoints")
    if not 0 <= port <= 65535:
        raise UsageError(f"--port must be from 0 to 65535, not {port}")
    from dualmode.runtime import platform

    platform.require_posix("serve the status page")
    import secrets

    import trio

    from dualmode import lifecycle
    from dualmode.ctl.invocation.concurrent_session import ConcurrentSession
    from dualmode.proxy.start import run
    from dualmode.runtime import log

    session, secret = ConcurrentSession(call.options), secrets.token_hex(16)
    session.credentials()  # prompts for the password before any timeout runs
    trio.run(_check_connection, session)

    def print_url(address: str) -> None:
        print(f"http://{address}/?secret={secret}", flush=True)
        access = "read and change" if allow_writes else "read"
        session.warn(f"Open this URL in a browser. It can {access} keys with your credentials. Press Ctrl-C to stop.")

    log.configure("warn", "auto")
    settings = _settings(session, secret, port, allow_writes)
    return lifecycle.run(partial(run, settings, on_listening=print_url), stops_on_hangup=True)


async def _check_connection(session: ConcurrentSession) -> None:
    """Raise the error that `ctl` would report for a wrong endpoint, certificate or password."""
    from dualmode.ctl.diagnosis.survey import Survey

    try:
        async with session.client() as etcd:
            await etcd.status()
    except CallError as error:
        # The page asks for a password if there is no user, and works without the status if only root may read it.
        if error.known in errors.NEEDS_LOGIN:
            return
        # A login needs a quorum, and a member that waits to start serves no calls. The page can show both states.
        is_outage = error.code in (errors.Code.UNAVAILABLE, errors.Code.DEADLINE_EXCEEDED)
        if not is_outage or all(one["fault"] for one in (await Survey(session).report())["urls"]):
            raise
        session.warn(f"warning: the cluster does not serve calls now: {error.message}")


def _settings(session: ConcurrentSession, secret: str, port: int, allow_writes: bool) -> ProxySettings:
    """Return the settings of the proxy. The variables of a member or of another proxy have no effect on them."""
    from dualmode.config.load import load
    from dualmode.config.resolve import proxy_settings
    from dualmode.config.settings import OperatorSettings, UpstreamTls
    from dualmode.ctl.diagnosis.survey import Survey
    from dualmode.urls import parse_address

    options = session.options
    user, password = session.credentials()
    defaults = proxy_settings(load("proxy", [f"--listen-client-urls=http://127.0.0.1:{port}"], {}).values)
    return replace(
        defaults,
        operator=OperatorSettings(
            secret,
            user or _implied_user(options),
            password if user else "",
            options.auth_jwt_token,
            Survey(session).report,
        ),
        endpoints=tuple(parse_address(session.url_of(one)) for one in session.endpoints),
        has_named_endpoints=True,
        upstream_tls=UpstreamTls(
            options.cert, options.key, options.cacert, "", options.insecure_skip_tls_verify, may_name_user=True
        ),
        is_readonly=not allow_writes,
        dial_timeout_seconds=options.dial_timeout if options.dial_timeout > 0 else options.command_timeout,
        refresh_seconds=0,  # As with `ctl`, calls for keys go only to the given endpoints.
        keeps_cluster_file=False,
    )


def _implied_user(options: GlobalOptions) -> str:
    """Return the user that the token or else the certificate names, or "". The page looks up that user's roles."""
    import jwt

    from dualmode.edge.tls.certificates import PARSE_ERRORS, common_name

    try:
        if options.auth_jwt_token:  # The members verify it.
            return str(jwt.decode(options.auth_jwt_token, options={"verify_signature": False}).get("username", ""))
        return common_name(Path(options.cert).read_bytes()) if options.cert else ""
    except (jwt.InvalidTokenError, *PARSE_ERRORS):
        return ""


STATUS_PAGE: Final = Command(
    "status-page",
    _serve,
    help="""Serve the status page of a dualmode or etcd cluster on 127.0.0.1, and print its URL.

It connects and logs in like `dualmode ctl`, with the same flags and ETCDCTL_* variables. Like \
`dualmode ctl diagnose`, it also queries the members that the endpoints list.

The URL contains a secret that grants your access to the keys until the command exits.

For etcd members, the page shows no watchers, and sizes only for the member in use. etcd 3.5.30 reports its leader \
and sizes only to users with the root role. If it serves HTTP on a separate port, other users see no alarms either.""",
    examples={
        "": "Show the member on this machine.",
        "--endpoints https://m1:2379 --cacert ca.pem --user root": "Show a cluster with TLS and a password.",
    },
    flags=[
        number("port", "Port to listen on. The default is any free port.", 0),
        boolean("allow-writes", "Let the page change and delete keys."),
    ],
    shared_flags=[
        flag.hidden() if flag.name in IGNORED_FLAGS else flag for flag in GLOBAL_FLAGS if flag.name not in OUTPUT_FLAGS
    ],
)
