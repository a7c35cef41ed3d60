"""The settings of `resolv.conf`, and the names that a lookup tries. There is no I/O here.

dnspython's own parser refuses files that the C library and Go accept, such as one without a name server or with one
invalid line. Its search also ends at a name that exists without such a record, as every name below a wildcard does.
"""

from __future__ import annotations

import ipaddress
from contextlib import suppress
from typing import Final, NamedTuple

#: The limits and defaults of resolv.conf(5).
_MOST_SERVERS: Final = 3
_MOST_DOTS: Final = 15
_LOCAL_SERVERS: Final = ("127.0.0.1", "::1")
_LONGEST_TIMEOUT_SECONDS: Final = 30
#: The C library waits for 5 s, which is all the time that `ctl` has for a command.
_DEFAULT_TIMEOUT_SECONDS: Final = 2


class ResolverConfig(NamedTuple):
    """The name servers, the search list and the options that affect which records a lookup finds."""

    servers: tuple[str, ...]
    search: tuple[str, ...] = ()
    #: A name with fewer dots is tried with the search list first.
    ndots: int = 1
    #: How long to wait for one server.
    timeout_seconds: int = _DEFAULT_TIMEOUT_SECONDS

    def names_for(self, name: str) -> list[str]:
        """Return the absolute names to try for `name`, in order."""
        if name.endswith("."):
            return [name]
        searched = [f"{name}.{domain}." for domain in self.search]
        return [f"{name}.", *searched] if name.count(".") >= self.ndots else [*searched, f"{name}."]


def parse_resolver_config(text: str, host_name: str) -> ResolverConfig:
    """Parse `resolv.conf`, ignoring what is invalid. The domain of `host_name` is the default search list."""
    servers: list[str] = []
    search = [host_name.partition(".")[2]]
    numbers = {"ndots": 1, "timeout": _DEFAULT_TIMEOUT_SECONDS}
    for line in text.splitlines():
        match line.partition("#")[0].partition(";")[0].split():
            case ["nameserver", address, *_]:
                with suppress(ValueError):
                    servers.append(str(ipaddress.ip_address(address)))
            case ["domain", domain, *_]:
                search = [domain]
            case ["search", *domains] if domains:
                search = domains
            case ["options", *options]:
                for name, _, value in (option.partition(":") for option in options):
                    with suppress(ValueError):
                        numbers[name] = int(value)
    return ResolverConfig(
        tuple(servers[:_MOST_SERVERS]) or _LOCAL_SERVERS,
        tuple(filter(None, (domain.removesuffix(".") for domain in search))),
        min(numbers["ndots"], _MOST_DOTS),
        min(max(numbers["timeout"], 1), _LONGEST_TIMEOUT_SECONDS),
    )


def host_to_dial(absolute_name: str, hosts_file: str) -> str:
    """Return `absolute_name`, but without its final dot if it is an IP address or the text `hosts_file` lists it.

    Unlike Go, the C library looks for a name with that dot only in DNS.
    """
    name = absolute_name.removesuffix(".")
    with suppress(ValueError):
        return str(ipaddress.ip_address(name))
    lines = hosts_file.lower().splitlines()
    return name if any(name.lower() in line.partition("#")[0].split()[1:] for line in lines) else absolute_name
