"""The texts that a host writes around what the operator may have edited. There is no I/O here."""

from __future__ import annotations

import hashlib
import re
from typing import Final

from dualmode.commands.setup.host.manifest import BUCKET_VARIABLES, CONFIGURATION, PROXY_OPTIONS, Manifest

_HEADER: Final = "# Written by `dualmode setup`. Change the options in cluster.yml. Checksum: "
_BEGIN: Final = "# Written by `dualmode setup` from cluster.yml, up to the next comment.\n"
_END: Final = "# Lines outside that block are kept.\n"
FOUNDED: Final = CONFIGURATION / "founded.env"
FORBID_EMPTY: Final = "DUALMODE_CLUSTER_FORBID_EMPTY=true"
#: The unit is started once the member serves, which shows that the cluster exists. That may be long after the host file
#: was applied, so the unit records it.
_DROP_IN: Final = f"""\
# Written by `dualmode setup`. Once this member has served, it never takes part in founding an empty cluster.
[Service]
EnvironmentFile=-{FOUNDED}
ExecStartPost=-+/bin/sh -c 'test -s {FOUNDED} || (echo {FORBID_EMPTY} >{FOUNDED}; sync {FOUNDED})'
"""
_PROXY_ARGUMENT: Final = f"--config-file={PROXY_OPTIONS}"
_PROXY_DROP_IN: Final = f"""\
# Written by `dualmode setup`. This machine runs a proxy in place of a member.
[Unit]
Description=dualmode, an etcd v3 proxy
[Service]
ExecStart=
ExecStart=/usr/local/bin/dualmode proxy {_PROXY_ARGUMENT}
"""


def drop_in(file: Manifest, reads_bucket: bool = False) -> str:
    """Return the addition to the unit. Without the disks of its directories, a member would start empty."""
    quoted = ['"' + re.sub(r'(["\\])', r"\\\1", one).replace("%", "%%") + '"' for one in file.directories]
    text = _PROXY_DROP_IN if file.is_proxy else _DROP_IN + f"EnvironmentFile={BUCKET_VARIABLES}\n" * reads_bucket
    return text + (f"[Unit]\nRequiresMountsFor={' '.join(quoted)}\n" if quoted else "")


def with_checksum(options: str) -> str:
    """Return the text of member.yml, whose first line exposes later edits."""
    return f"{_HEADER}{hashlib.sha256(options.encode()).hexdigest()[:16]}\n{options}"


def is_edited(text: str) -> bool:
    """Return whether a member.yml was written or changed by hand."""
    return text != with_checksum(text.partition("\n")[2])


def read_variables(text: str) -> dict[str, str]:
    """Return the variables in a client.env."""
    return dict(re.findall(r"^(\w+)=['\"]?([^'\"\r\n]*)", text, re.MULTILINE))


def merged_variables(installed: str, wanted: str) -> str:
    """Return client.env with the `wanted` variables, and with the other lines that were added by hand."""
    names = {line.partition("=")[0] for line in wanted.splitlines()}
    own = re.sub(f"{re.escape(_BEGIN)}.*?{re.escape(_END)}", "", installed, flags=re.DOTALL)
    kept = [f"{line}\n" for line in own.splitlines() if line.partition("=")[0].strip() not in names]
    return "".join([_BEGIN, wanted, _END, *kept])
