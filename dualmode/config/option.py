"""The types that make up the table in `options.py`."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Final

from dualmode.config.kinds import ValueKind
from dualmode.config.wrapping import unquote, unwrap
from dualmode.runtime.frozen import frozen


class Mode(StrEnum):
    """The mode that the program runs in. Its value is also the name of the mode's data subdirectory."""

    MEMBER = "member"
    PROXY = "proxy"


MEMBER: Final = (Mode.MEMBER,)
PROXY: Final = (Mode.PROXY,)
BOTH: Final = (Mode.MEMBER, Mode.PROXY)

#: The `since` value of options that etcd does not have.
DUALMODE: Final = "dualmode"

#: The nested groups in etcd's YAML file.
CLIENT_TLS: Final = "client-transport-security"
PEER_TLS: Final = "peer-transport-security"
SOCKET: Final = "socket-options"
DISCOVERY: Final = "discovery-config"


@frozen
class Option:
    """The definition of one option, from which its flag, environment variables and YAML key derive."""

    name: str
    kind: ValueKind
    #: The default, as text that `kind` can parse.
    default: str
    help: str
    modes: tuple[Mode, ...] = MEMBER
    #: The etcd release that introduced the option; empty for 3.4 and earlier.
    since: str = ""
    #: Aliases, such as a former experimental- name.
    aliases: tuple[str, ...] = ()
    #: The key path in etcd's YAML file, if it is not the option's name at the top level.
    yaml_path: tuple[str, ...] | None = None
    #: If not empty, the reason why this etcd option is accepted but has no effect.
    ignored: str = ""
    #: Whether etcd ignores this flag too. It then needs no value.
    is_obsolete: bool = False
    #: The default for `dualmode proxy`, if it differs.
    proxy_default: str | None = None
    #: etcd's default, for the reference page, if it differs from `default`.
    etcd_default: str = ""
    is_secret: bool = False
    #: Whether leading and trailing spaces are significant.
    keeps_spaces: bool = False

    def parse(self, text: str) -> Any:
        """Parse `text` from any source, after removing surrounding quotes. Raises ValueError if it is invalid."""
        return self.kind.parse(unquote(text) if self.is_secret or self.keeps_spaces else unwrap(text))

    @property
    def names(self) -> tuple[str, ...]:
        return (self.name, *self.aliases)

    @property
    def variables(self) -> tuple[str, ...]:
        """The option's environment variables, highest precedence first."""
        upper = [name.upper().replace("-", "_").replace(".", "_") for name in self.names]
        return tuple(prefix + name for prefix in ("DUALMODE_", "ETCD_") for name in upper)

    def default_for(self, command: str) -> str:
        """Return the default for a subcommand. Without one, etcd's defaults apply, even in proxy mode."""
        if command == Mode.PROXY and self.proxy_default is not None:
            return self.proxy_default
        return self.default


@frozen
class Group:
    """A section of related options in the help and the reference page."""

    title: str
    options: tuple[Option, ...]
    text: str = ""
