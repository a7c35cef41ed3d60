"""Reporting of prefix quota usage through the `dualmodepb.Limits` service and the metrics."""

from __future__ import annotations

from dualmode.api import dualmodepb
from dualmode.api.key_range import prefix_end
from dualmode.member.auth.call_access import Access
from dualmode.member.quotas.guard import PrefixQuotas
from dualmode.member.state.headers import ResponseHeaders
from dualmode.rpc.calls import Kind, Method, UnaryCall
from dualmode.status.metrics import Bindings
from dualmode.status.prometheus_text import Labels
from dualmode.storage.mvcc.store import Store


class LimitsService:
    """The `dualmodepb.Limits` service of one member. `quotas` is None if no prefix has a quota."""

    def __init__(self, quotas: PrefixQuotas | None, store: Store, headers: ResponseHeaders, access: Access) -> None:
        self._quotas = quotas
        self._store = store
        self._headers = headers
        self._access = access

    def methods(self) -> list[Method]:
        """Return the service's entry for the method table."""
        request, response = dualmodepb.PrefixUsageRequest, dualmodepb.PrefixUsageResponse
        return [Method("dualmodepb.Limits", "PrefixUsage", Kind.UNARY, request, response, self.prefix_usage)]

    def prefix_usage(self, call: UnaryCall, message: bytes) -> None:
        """Report the prefixes whose keys the caller may all read. Any other count would include hidden keys."""
        user = self._access.name_of(call)
        usages = [] if self._quotas is None else self._quotas.usages
        response = dualmodepb.PrefixUsageResponse(
            prefixes=[
                dualmodepb.PrefixUsage(
                    prefix=usage.limit.prefix,
                    keys=usage.keys,
                    max_keys=usage.limit.max_keys,
                    bytes=usage.size_bytes,
                    max_bytes=usage.limit.max_bytes,
                    is_being_counted=usage.counted_to is not None,
                )
                for usage in usages
                if self._access.may_read(user, usage.limit.prefix or b"\0", prefix_end(usage.limit.prefix))
            ]
        )
        call.reply(self._headers.field(self._store.revision) + response.SerializeToString())


def quota_bindings(quotas: PrefixQuotas) -> Bindings:
    """Return the quota metrics, labelled by prefix. Only configured prefixes appear, which bounds the label values."""

    def by_prefix(number: str) -> dict[Labels, int]:
        found: dict[Labels, int] = {}
        for usage in quotas.usages:
            name = usage.limit.prefix.decode("utf-8", "backslashreplace")
            found[(name,)] = {
                "keys": usage.keys,
                "bytes": usage.size_bytes,
                "max_keys": usage.limit.max_keys,
                "max_bytes": usage.limit.max_bytes,
            }[number]
        return found

    return {
        "dualmode_prefix_keys": lambda: by_prefix("keys"),
        "dualmode_prefix_bytes": lambda: by_prefix("bytes"),
        "dualmode_prefix_max_keys": lambda: by_prefix("max_keys"),
        "dualmode_prefix_max_bytes": lambda: by_prefix("max_bytes"),
    }
