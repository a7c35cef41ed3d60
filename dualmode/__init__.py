"""dualmode: an etcd v3 server, gateway and client in Python.

The public names are imported on first use, because the server and `ctl` also start through this package.
"""

from importlib import import_module
from os.path import isdir, join
from typing import TYPE_CHECKING, Any

from dualmode.version import ETCD_VERSION as ETCD_VERSION
from dualmode.version import __version__ as __version__

if TYPE_CHECKING:
    from dualmode.client.core.tracing import Call as Call
    from dualmode.client.public.asynchronous import AsyncClient as AsyncClient
    from dualmode.client.public.readers import AsyncObserver as AsyncObserver
    from dualmode.client.public.readers import AsyncRevisionWatch as AsyncRevisionWatch
    from dualmode.client.public.readers import AsyncWatch as AsyncWatch
    from dualmode.client.public.synchronous import STM as STM
    from dualmode.client.public.synchronous import Client as Client
    from dualmode.client.public.synchronous import Hold as Hold
    from dualmode.client.public.synchronous import LeaderLoop as LeaderLoop
    from dualmode.client.public.synchronous import Leadership as Leadership
    from dualmode.client.public.synchronous import Lease as Lease
    from dualmode.client.public.synchronous import Lock as Lock
    from dualmode.client.public.synchronous import Mirror as Mirror
    from dualmode.client.public.synchronous import Observer as Observer
    from dualmode.client.public.synchronous import ReadWriteLock as ReadWriteLock
    from dualmode.client.public.synchronous import Registration as Registration
    from dualmode.client.public.synchronous import RevisionWatch as RevisionWatch
    from dualmode.client.public.synchronous import Semaphore as Semaphore
    from dualmode.client.public.synchronous import Watch as Watch
    from dualmode.client.recipes.acquisition import AsyncHold as AsyncHold
    from dualmode.client.recipes.leading import AsyncLeaderLoop as AsyncLeaderLoop
    from dualmode.client.recipes.leases import AsyncLease as AsyncLease
    from dualmode.client.recipes.locks import AsyncLeadership as AsyncLeadership
    from dualmode.client.recipes.locks import AsyncLock as AsyncLock
    from dualmode.client.recipes.locks import AsyncReadWriteLock as AsyncReadWriteLock
    from dualmode.client.recipes.locks import AsyncSemaphore as AsyncSemaphore
    from dualmode.client.recipes.mirror import AsyncMirror as AsyncMirror
    from dualmode.client.recipes.registration import AsyncRegistration as AsyncRegistration
    from dualmode.client.recipes.stm import AsyncSTM as AsyncSTM
    from dualmode.client.status import CompactedError as CompactedError
    from dualmode.client.status import EtcdError as EtcdError
    from dualmode.client.transactions import Condition as Condition
    from dualmode.client.transactions import Delete as Delete
    from dualmode.client.transactions import Get as Get
    from dualmode.client.transactions import Key as Key
    from dualmode.client.transactions import Put as Put
    from dualmode.client.transactions import Transaction as Transaction
    from dualmode.client.transactions import Txn as Txn
    from dualmode.client.values import Alarm as Alarm
    from dualmode.client.values import DeleteResult as DeleteResult
    from dualmode.client.values import Event as Event
    from dualmode.client.values import KeyValue as KeyValue
    from dualmode.client.values import KeyValues as KeyValues
    from dualmode.client.values import LeaseInfo as LeaseInfo
    from dualmode.client.values import MemberInfo as MemberInfo
    from dualmode.client.values import Permission as Permission
    from dualmode.client.values import PutResult as PutResult
    from dualmode.client.values import Revision as Revision
    from dualmode.client.values import Status as Status
    from dualmode.embed.cluster import Cluster as Cluster
    from dualmode.embed.in_nursery import run_member as run_member
    from dualmode.embed.member import Member as Member
    from dualmode.errors import Code as Code
    from dualmode.errors import StartError as StartError


#: The module and the attribute that each public name refers to.
_PUBLIC = {
    "Alarm": ("client.values", "Alarm"),
    "AsyncClient": ("client.public.asynchronous", "AsyncClient"),
    "AsyncHold": ("client.recipes.acquisition", "AsyncHold"),
    "AsyncLeaderLoop": ("client.recipes.leading", "AsyncLeaderLoop"),
    "AsyncLeadership": ("client.recipes.locks", "AsyncLeadership"),
    "AsyncLease": ("client.recipes.leases", "AsyncLease"),
    "AsyncLock": ("client.recipes.locks", "AsyncLock"),
    "AsyncMirror": ("client.recipes.mirror", "AsyncMirror"),
    "AsyncObserver": ("client.public.readers", "AsyncObserver"),
    "AsyncReadWriteLock": ("client.recipes.locks", "AsyncReadWriteLock"),
    "AsyncRegistration": ("client.recipes.registration", "AsyncRegistration"),
    "AsyncRevisionWatch": ("client.public.readers", "AsyncRevisionWatch"),
    "AsyncSTM": ("client.recipes.stm", "AsyncSTM"),
    "AsyncSemaphore": ("client.recipes.locks", "AsyncSemaphore"),
    "AsyncWatch": ("client.public.readers", "AsyncWatch"),
    "Call": ("client.core.tracing", "Call"),
    "Client": ("client.public.synchronous", "Client"),
    "Cluster": ("embed.cluster", "Cluster"),
    "Code": ("errors", "Code"),
    "CompactedError": ("client.status", "CompactedError"),
    "Condition": ("client.transactions", "Condition"),
    "Delete": ("client.transactions", "Delete"),
    "DeleteResult": ("client.values", "DeleteResult"),
    "EtcdError": ("client.status", "EtcdError"),
    "Event": ("client.values", "Event"),
    "Get": ("client.transactions", "Get"),
    "Hold": ("client.public.synchronous", "Hold"),
    "Key": ("client.transactions", "Key"),
    "KeyValue": ("client.values", "KeyValue"),
    "KeyValues": ("client.values", "KeyValues"),
    "LeaderLoop": ("client.public.synchronous", "LeaderLoop"),
    "Leadership": ("client.public.synchronous", "Leadership"),
    "Lease": ("client.public.synchronous", "Lease"),
    "LeaseInfo": ("client.values", "LeaseInfo"),
    "Lock": ("client.public.synchronous", "Lock"),
    "Member": ("embed.member", "Member"),
    "MemberInfo": ("client.values", "MemberInfo"),
    "Mirror": ("client.public.synchronous", "Mirror"),
    "Observer": ("client.public.synchronous", "Observer"),
    "Permission": ("client.values", "Permission"),
    "Put": ("client.transactions", "Put"),
    "PutResult": ("client.values", "PutResult"),
    "ReadWriteLock": ("client.public.synchronous", "ReadWriteLock"),
    "Registration": ("client.public.synchronous", "Registration"),
    "Revision": ("client.values", "Revision"),
    "RevisionWatch": ("client.public.synchronous", "RevisionWatch"),
    "STM": ("client.public.synchronous", "STM"),
    "Semaphore": ("client.public.synchronous", "Semaphore"),
    "StartError": ("errors", "StartError"),
    "Status": ("client.values", "Status"),
    "Transaction": ("client.transactions", "Transaction"),
    "Txn": ("client.transactions", "Txn"),
    "Watch": ("client.public.synchronous", "Watch"),
    "run_member": ("embed.in_nursery", "run_member"),
}
# The `dualmode-client` distribution does not include the server.
_HAS_MEMBERS = isdir(join(__path__[0], "embed"))
__all__ = sorted(name for name, (module, _) in _PUBLIC.items() if _HAS_MEMBERS or not module.startswith("embed."))


def __getattr__(name: str) -> Any:
    if name not in _PUBLIC:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module, attribute = _PUBLIC[name]
    try:
        found = getattr(import_module(f"{__name__}.{module}"), attribute)
    except ModuleNotFoundError as error:
        if error.name is None or not error.name.startswith(f"{__name__}.embed"):
            raise
        raise ImportError(f"{name} is not part of dualmode-client; install the dualmode package") from None
    globals()[name] = found
    return found


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
