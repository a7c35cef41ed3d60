"""A model of etcd's permissions that judges each key alone, and requests over ranges that users hold only in part."""

from functools import cache

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb

READ, WRITE, READWRITE = 0, 1, 2
#: Two candidates in each of the elections "a" and "b".
KEYS = (b"a/1", b"a/2", b"b/1", b"b/2")
_BOUNDS = sorted((b"\0", b"b", *KEYS))
#: One key from each stretch of the key space that the ranges can tell apart.
_PROBES = [*_BOUNDS, *(bound + b"\0" for bound in _BOUNDS), b"a/", b"b/"]
#: Pairs of a key and a range end: single keys, open-ended ranges and bounded ranges.
RANGES = [(key, end) for key in _BOUNDS for end in (b"", b"\0", *(bound for bound in _BOUNDS if bound > key))]
_OPERATION_FIELDS = {
    pb.RangeRequest: "request_range",
    pb.PutRequest: "request_put",
    pb.DeleteRangeRequest: "request_delete_range",
    pb.TxnRequest: "request_txn",
}


@cache
def keys_in(key, range_end):
    """Return the keys that stand for a range."""
    if not range_end:
        return frozenset([key])
    return frozenset(probe for probe in _PROBES if key <= probe and (range_end == b"\0" or probe < range_end))


class ModelUser:
    """A user whose roles have these `authpb.Permission` messages."""

    def __init__(self, permissions):
        self.permissions = list(permissions)
        self.readable, self.writable = (
            {key for one in self.permissions if one.permType != other for key in keys_in(one.key, one.range_end)}
            for other in (WRITE, READ)
        )

    def __repr__(self):
        return repr([(one.permType, one.key, one.range_end) for one in self.permissions])

    def may_read(self, key, range_end=b""):
        return keys_in(key, range_end) <= self.readable

    def may(self, request, leases):
        """Return whether the user may make `request`. `leases` has the set of keys of each lease ID."""
        match request:
            case pb.RangeRequest() | pb.Compare() | pb.WatchCreateRequest():
                return self.may_read(request.key, request.range_end)
            case pb.PutRequest():
                touched = {request.key, *leases.get(request.lease, ())}
                return touched <= self.writable and (not request.prev_kv or self.may_read(request.key))
            case pb.DeleteRangeRequest():
                touched = keys_in(request.key, request.range_end)
                return touched <= self.writable and (not request.prev_kv or touched <= self.readable)
            case pb.TxnRequest():
                return all(self.may(part, leases) for part in parts_of(request))
            case pb.LeaseRevokeRequest():
                return leases[request.ID] <= self.writable
            case pb.LeaseTimeToLiveRequest():
                return not request.keys or leases[request.ID] <= self.readable
        raise TypeError(f"the model has no rule for {type(request).__name__}")


def parts_of(transaction):
    """Return the comparisons of a TxnRequest, and the requests in both of its branches."""
    operations = (*transaction.success, *transaction.failure)
    return [*transaction.compare, *(getattr(one, one.WhichOneof("request")) for one in operations)]


def random_permissions(rng, count):
    """Return permissions for `count` different ranges, which may overlap."""
    kinds = (READ, WRITE, READWRITE)
    return [authpb.Permission(permType=rng.choice(kinds), key=k, range_end=end) for k, end in rng.sample(RANGES, count)]


def random_reads(rng):
    """Yield a RangeRequest with random options, and a transaction that only compares, for each range."""
    options = {
        "limit": 1,
        "revision": 2,
        "keys_only": True,
        "count_only": True,
        "sort_order": "DESCEND",
        "min_mod_revision": 1,
    }
    for key, end in RANGES:
        chosen = dict(rng.sample(sorted(options.items()), rng.randrange(3)))
        yield pb.RangeRequest(key=key, range_end=end, serializable=rng.random() < 0.5, **chosen)
        yield pb.TxnRequest(compare=[pb.Compare(key=key, range_end=end, target="VERSION", version=1)])


def all_writes(lease_ids):
    """Yield each deletion and each put, with and without `prev_kv`."""
    for prev_kv in (False, True):
        for key, end in RANGES:
            yield pb.DeleteRangeRequest(key=key, range_end=end, prev_kv=prev_kv)
        for key in KEYS:
            for fields in ({"ignore_value": True}, *({"value": b"new", "lease": one} for one in (0, *lease_ids))):
                yield pb.PutRequest(key=key, prev_kv=prev_kv, **fields)


def nested(request, depth, rng):
    """Return `request` inside `depth` transactions, in either branch, and at times after a harmless operation."""
    for _ in range(depth):
        operations = [pb.RequestOp(request_txn={})] * rng.randrange(2)
        operations.append(pb.RequestOp(**{_OPERATION_FIELDS[type(request)]: request}))
        request = pb.TxnRequest(**{rng.choice(("success", "success", "failure")): operations})
    return request
