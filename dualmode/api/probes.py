"""What identifies the calls with which a proxy checks its endpoints."""

from typing import Final

#: If a request has this header, each dualmode proxy on its path adds the header to the response.
MARK: Final = b"dualmode-proxy"
#: A proxy asks to watch this key without a token, because even the refusal has the cluster's ID.
PROBED_KEY: Final = b"\0"
