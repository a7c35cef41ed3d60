"""Make `import dualmode` find the client-only package when the full package is not installed.

Two distributions must not own the same files, or uninstalling one breaks the other. The client's modules are therefore
installed under `dualmode_client/`, and this module replaces itself with them.
"""

import os
import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec


def _import_package() -> None:
    client_directory = os.path.join(os.path.dirname(__file__), "dualmode_client")
    # A package in this directory would already have taken precedence. An editable install comes later on the path.
    for directory in sorted([*sys.path, client_directory], key=lambda entry: entry == client_directory):
        spec = PathFinder.find_spec(__name__, [directory])
        if spec is not None and spec.loader is not None and spec.submodule_search_locations:
            package = sys.modules[__name__] = module_from_spec(spec)
            spec.loader.exec_module(package)
            return
    raise ImportError(f"{client_directory} is missing: reinstall dualmode-client")


_import_package()
