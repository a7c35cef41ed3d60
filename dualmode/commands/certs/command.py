"""`dualmode certs`, which creates a cluster's certificates and shows the contents of certificate files."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dualmode.commands.certs.certificates import DEFAULT_DAYS, MAX_DAYS
from dualmode.commands.certs.creating import LOCAL_HOSTS, create, revoke
from dualmode.commands.certs.showing import show
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, boolean, number, text
from dualmode.ctl.invocation.local_tools import run_tool


def main(arguments: Sequence[str]) -> int:
    """Run `dualmode certs` and return the exit code."""
    return run_tool(CERTS, arguments)


CERTS: Final = Command(
    "certs",
    help="Create and inspect certificates. Keep the generated ca-key.pem off the machines that it signs for.",
    examples={
        "create --hosts m1,m2,m3 --client-cn root,app": "Create the certificates of three members and two users.",
        "show --ca certs/ca.pem certs/server.pem": "Print a certificate's names and dates, and verify it.",
    },
    commands=[
        Command(
            "create",
            create,
            help="Create a CA and certificates for a server, its peers, a proxy and users. Run it again to renew those "
            "in the last third of their life, and to replace those in crl.pem. Replaced files are kept in replaced/.",
            flags=[
                Flag("dir", Path, Path("certs"), "Directory for the certificates and keys.", role="output"),
                Flag(
                    "hosts",
                    str,
                    None,
                    f"Hosts of the server, besides earlier ones (at first {LOCAL_HOSTS}).",
                    is_list=True,
                ),
                text("client-cn", "User to create a client certificate for. Can be repeated.", "root", is_list=True),
                number(
                    "days",
                    f"Validity in days (default {DEFAULT_DAYS}, or the replaced certificate's if that is longer). "
                    "A new CA lasts 10 years longer.",
                    0,
                    1,
                    MAX_DAYS,
                ),
                boolean("force", "Begin again with a new CA, which trusts none of the earlier certificates."),
            ],
        ),
        Command(
            "revoke",
            revoke,
            "[FILE...]",
            roles=["input"],
            help="Add certificates, and those that they replaced, to crl.pem. Without any, create an empty list.",
            flags=[Flag("dir", Path, Path("certs"), "Directory with the CA and the list.", role="output")],
        ),
        Command(
            "show",
            show,
            "FILE",
            roles=["input"],
            help="Print the certificates in a PEM file, and explain any that etcd accepts but OpenSSL rejects. "
            "Fails if one is expired or untrusted.",
            flags=[text("ca", "CA bundle to check the certificates against.", "", role="input")],
        ),
    ],
)
