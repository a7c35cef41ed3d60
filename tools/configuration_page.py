"""Generator of docs/configuration.md. Run `python -m tools.configuration_page` after changing an option."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Final

from dualmode.config.option import DUALMODE, Mode, Option
from dualmode.config.options import GROUPS, OPTIONS

_FLAG: Final = re.compile(r"(?<![\w`-])--[a-z][a-z0-9-]*")
_HEAD: Final = """\
# Configuration

This page is generated from `dualmode/config/options.py` by `python -m tools.configuration_page`.

Option names, meanings and defaults are etcd's unless noted. "dualmode only" marks an option that etcd does not have,
and "Since etcd 3.x" one that etcd 3.4 lacks.

## Sources and precedence

Flags override environment variables, which override the configuration file. (etcd ignores both when given a file.)
`dualmode config [member|proxy] [flags]` prints every value with its source and starts nothing; add `-w json` for JSON.

- **Flags** take one or two dashes, as `--flag=value` or `--flag value`. A boolean flag alone means true; to disable it,
  write `--pre-vote=false`. If a flag is repeated, the last value wins, except that `--feature-gates` add up.
- **Environment**: `--initial-cluster` is `DUALMODE_INITIAL_CLUSTER` or, with lower precedence, `ETCD_INITIAL_CLUSTER`.
  Empty variables are ignored. Unknown ones cause only a warning, because Kubernetes sets names such as
  `ETCD_SERVICE_HOST`. Scripts use some names for their own purposes, so these are ignored too: the variables for
  `--version` and `--help`, those for an ignored option or for the other mode, and `ETCD_CLUSTER_SIZE` if the members
  come from `--initial-cluster` or discovery.
- **File**: `--config-file` names a YAML file in UTF-8 or UTF-16. Keys are the flag names, in any letter case; etcd's
  nested keys, listed below, work too. A list is a YAML sequence or a comma-separated string. Keys without a value are
  ignored, and strings are taken literally: `01` stays `01`.

The log names each setting that another source overrides.

The [image](containers.md) and the [unit](systemd.md) give a member other defaults, which rank below all three sources.
They use the variables `DUALMODE_DEFAULT_CONFIG_FILE`, `DUALMODE_DEFAULT_DATA_DIR`,
`DUALMODE_DEFAULT_LISTEN_CLIENT_URLS` and `DUALMODE_DEFAULT_ADVERTISE_CLIENT_URLS`. A member whose data is in that
default directory keeps using it, with a warning, until you move the data or pass the flag `--data-dir`.

Quotes and whitespace around a value are removed, because `docker run --env-file` preserves them. Passwords and key
prefixes keep their spaces.

## Value types

- **DURATION**: `100ms`, `10s` or `1h30m`, as in Go. Only 0 may omit the unit, except in the file, where an integer
  means nanoseconds, as in etcd.
- **URL**: `http://host:port`, `https://host:port`, `unix:///path` or `unixs:///path`. A listener needs an IP address or
  `localhost`. An endpoint may be a bare `host:port`.
- **N**, **MS**, **S**: an integer, such as `5000`, `1_000`, `0x10` or Helm's `8.589934592e+09`.
- **Boolean**: `true` or `false`; also yes, no, on, off, 1, 0, t and f, in any letter case.

## Errors and exit status

If the configuration is invalid, dualmode lists every error with its source and exits with status 2, before it opens a
port or creates a directory. It is [stricter than etcd](differences.md#configuration). Other errors exit with status 1,
and a graceful shutdown with status 0.

## Choosing the mode

Without a subcommand, the [data directory](storage.md#data-directory) selects the mode, as in etcd: `member/` starts a
member, `proxy/` starts a proxy, and both together are an error. An empty directory starts a member unless `--proxy` is
set. `dualmode member` and `dualmode proxy` refuse a directory that belongs to the other mode. A member
[converts](migrating.md) etcd's directory, and a proxy refuses it.
"""


def document() -> str:
    """Return the page as Markdown."""
    parts = [_HEAD]
    for group in GROUPS:
        options = [option for option in group.options if not option.ignored]
        if options:
            parts += [f"## {group.title}\n", *map(_section, options)]
    parts.append(
        "\n".join(
            [
                "## Ignored options\n",
                "These etcd options are accepted but have no effect. Setting one is logged at start-up.\n",
                "| Option | Reason |",
                "| --- | --- |",
                *_ignored_rows(),
                "",
            ]
        )
    )
    return "\n".join(parts)


def _ignored_rows() -> list[str]:
    """Return one row for each reason to ignore an option."""
    names: dict[str, list[str]] = {}
    for option in OPTIONS:
        if option.ignored:
            names.setdefault(option.ignored, []).append(_names(option))
    return [f"| {', '.join(options)} | {reason} |" for reason, options in names.items()]


def _section(option: Option) -> str:
    """Return an option's description under a heading of its own, which gives it an anchor and a search result."""
    facts = [f"{_names(option, with_value=True)}."]
    defaults = [f"`{option.default}`"] if option.default else []
    if option.proxy_default is not None:
        defaults.append(f"`{option.proxy_default}` for `dualmode proxy`")
    if defaults:
        facts.append(f"Default: {'; '.join(defaults)}.")
    if option.etcd_default:
        facts.append(f"etcd's default: {option.etcd_default}.")
    if option.modes == (Mode.PROXY,):
        facts.append("Proxy only.")
    if option.yaml_path is not None:
        facts.append(f"YAML: `{'.'.join(option.yaml_path)}`.")
    if option.since == DUALMODE and option.aliases:
        facts.append(f"etcd calls it `--{option.aliases[0]}`.")
    elif option.since:
        facts.append("dualmode only." if option.since == DUALMODE else f"Since etcd {option.since}.")
    description = _FLAG.sub(r"`\g<0>`", option.help)
    return f"### {option.name}\n\n{description}\n\n{' '.join(facts)}\n"


def _names(option: Option, with_value: bool = False) -> str:
    # A choice may include the empty string, which stands for the default.
    value = f" {option.kind.placeholder.strip('|')}" if with_value and not option.kind.is_bool else ""
    aliases = "".join(f", `--{name}`" for name in option.aliases if len(name) > 1)
    return f"`--{option.name}{value}`{aliases}"


if __name__ == "__main__":
    Path(sys.argv[1] if len(sys.argv) > 1 else "docs/configuration.md").write_text(document(), encoding="utf-8")
