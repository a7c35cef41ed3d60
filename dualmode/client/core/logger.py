"""The `dualmode.client` logger. Retries and reconnections are logged at INFO, lost leases and locks at WARNING."""

from __future__ import annotations

import logging
from typing import Final

LOGGER: Final = logging.getLogger("dualmode.client")
logging.getLogger("dualmode").addHandler(logging.NullHandler())
