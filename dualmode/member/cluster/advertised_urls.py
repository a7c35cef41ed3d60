"""Check, with etcd's messages, that --initial-cluster lists a member with the peer URLs that it advertises.

A mismatch would otherwise show late: the member runs, but its peers connect to the wrong address.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from dualmode.errors import StartError


def listed_for(name: str, initial_cluster: Mapping[str, Sequence[str]]) -> Sequence[str]:
    """Return the URLs of the member `name` in --initial-cluster. Raises StartError if it is not listed."""
    if name in initial_cluster:
        return initial_cluster[name]
    raise StartError(
        f'couldn\'t find local name "{name}" in the initial cluster configuration: it has '
        f"{', '.join(sorted(initial_cluster))}, and --name has to be one of them"
    )


def difference(name: str, listed: Sequence[str], advertised: Sequence[str]) -> str:
    """Describe how the listed and the advertised URLs of the member `name` differ; return "" if they agree."""
    missing = [f"{name}={url}" for url in sorted(listed) if url not in advertised]
    if missing:
        text = (
            f"--initial-cluster has {','.join(missing)} but missing from "
            f"--initial-advertise-peer-urls={','.join(sorted(advertised))}"
        )
        if set(advertised) < set(listed):
            text += (
                f": if another member is named {name}, give this one a unique --name and list it in --initial-cluster"
            )
        return text
    unknown = [url for url in sorted(advertised) if url not in listed]
    if unknown:
        return (
            f"--initial-advertise-peer-urls has {','.join(unknown)} but missing from "
            f"--initial-cluster={','.join(f'{name}={url}' for url in sorted(listed))}"
        )
    return ""
