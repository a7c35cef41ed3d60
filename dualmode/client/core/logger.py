"""Does: the logger `dualmode.client` of Python's own logging: what a client does by itself and its program may want to
hear of. Reconnects and further tries are INFO, what is lost for good WARNING.

A program that has not set up logging hears nothing.
"""

from __future__ import annotations

import logging
from typing import Final

LOGGER: Final = logging.getLogger("dualmode.client")
logging.getLogger("dualmode").addHandler(logging.NullHandler())
