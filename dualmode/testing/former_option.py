"""Keep `--etcd-endpoints`, the former name of pytest's option `--dualmode-endpoints`, working for two kinds of project.

1. A project that was written for an earlier release passes `--etcd-endpoints`, or reads it with
   `config.getoption("--etcd-endpoints")` or `config.option.etcd_endpoints`. It must get this plugin's value.
2. An unrelated project defines an `--etcd-endpoints` of its own. pytest loads this plugin wherever dualmode is
   installed, and fails if an option is defined twice. Such a project must keep its own option and default.

So `plugin.py` defines the former name only if it is in use and still free. For reading, `FormerOption` copies the value
to the former names in `config.option`, without defining an option, and withdraws if a project of the second kind
appears during collection.
"""

from __future__ import annotations

from typing import Any, Final

import pytest

OPTION: Final = "--etcd-endpoints"
#: The attribute of `config.option` for `--dualmode-endpoints`.
DESTINATION: Final = "dualmode_endpoints"
_FORMER_DESTINATION: Final = "etcd_endpoints"


def is_defined(parser: pytest.Parser) -> bool:
    """Return whether a plugin or a conftest.py has defined `--etcd-endpoints`."""
    return any(OPTION in option.names() for option in _options(parser))


def _options(parser: pytest.Parser) -> list[Any]:
    """Return the options defined so far. Parsing a trial command line would fail if the project requires one."""
    return [option for group in (parser._anonymous, *parser._groups) for option in group.options]


class FormerOption:
    """A pytest plugin that lets a project read the endpoints under their former names, unless it uses those itself."""

    def __init__(self, parser: pytest.Parser) -> None:
        self._parser = parser
        #: The attributes of `config.option` while its `etcd_endpoints` is this plugin's copy, and otherwise None.
        self._values: dict[str, object] | None = None

    @pytest.hookimpl(tryfirst=True)
    def pytest_configure(self, config: pytest.Config) -> None:
        """Store the value before the project's own hooks can ask for it."""
        values = vars(config.option)
        values[OPTION] = values[DESTINATION]  # `getoption` looks up an undefined name as it is
        if _FORMER_DESTINATION not in values:
            values[_FORMER_DESTINATION] = values[DESTINATION]
            self._values = values
        getoption = config.getoption

        def with_default(name: str, *arguments: Any, **named: Any) -> Any:
            """Honour `default`, which pytest ignores for a stored None, as for any option that is not defined."""
            is_undefined = (name == OPTION and not is_defined(self._parser)) or (
                name == _FORMER_DESTINATION and self._values is not None
            )
            if is_undefined and values[name] is None and (arguments or "default" in named):
                return arguments[0] if arguments else named["default"]
            return getoption(name, *arguments, **named)

        config.getoption = with_default  # type: ignore[method-assign]

    def pytest_plugin_registered(self, plugin: object) -> None:
        """Give the name up to a conftest.py that is found during collection and defines the option."""
        if self._values is not None and hasattr(plugin, "pytest_addoption"):
            defaults = {option.dest: getattr(option, "default", None) for option in _options(self._parser)}
            if _FORMER_DESTINATION in defaults:
                self._values[_FORMER_DESTINATION] = defaults[_FORMER_DESTINATION]
                self._values = None
