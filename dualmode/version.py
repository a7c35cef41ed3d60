"""The version of dualmode, and the etcd version that it reports."""

from typing import Final

__version__ = "0.14.0"
#: The oldest release that may be a peer of this one.
OLDEST_PEER: Final = "0.13.0"

#: The etcd release whose behaviour dualmode implements. Clients and peers enable features based on this number.
ETCD_VERSION: Final = "3.7.1"
