"""Decides: whether --initial-cluster has a member, with the peer URLs that it advertises, in etcd's words.

Two ways of writing them are one mistake that shows late: the member runs, and the others call where nobody is.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from dualmode.errors import StartError


def listed_for(name: str, initial_cluster: Mapping[str, Sequence[str]]) -> Sequence[str]:
    """The URLs that --initial-cluster has for a member. Raises StartError when it does not have the member."""
    if name in initial_cluster:
        return initial_cluster[name]
    raise StartError(
        f'couldn\'t find local name "{name}" in the initial cluster configuration: it has '
        f"{', '.join(sorted(initial_cluster))}, and --name has to be one of them"
    )


def difference(name: str, listed: Sequence[str], advertised: Sequence[str]) -> str:
    """What is wrong with the URLs of the member `name`; empty: nothing."""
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
