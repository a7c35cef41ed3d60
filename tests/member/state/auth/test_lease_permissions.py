"""The permission check for a lease's keys, which seeks from one permission to the next."""

import pytest

from dualmode import errors
from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.member.state import requests
from dualmode.member.state.auth.authorization import Authorizer
from dualmode.member.state.auth.caller import Caller
from dualmode.storage.mvcc.interval import contains
from tests.member.state.harness import ApplierHarness


class CountedKeys:
    def __init__(self, keys: list[bytes]) -> None:
        self._keys = sorted(keys)
        self.reads = []

    def first_key(self, lease_id: int, low: bytes, high: bytes | None) -> bytes | None:
        self.reads.append((low, high))
        return next((key for key in self._keys if contains(low, high, key)), None)


@pytest.mark.parametrize("forbidden", [None, b"0", b"b", b"c\0", b"w"])
@pytest.mark.parametrize("put_key", [None, b"a5", b"c", b"z"])
def test_a_lease_is_checked_with_one_read_per_permission(
    harness: ApplierHarness, put_key: bytes | None, forbidden: bytes | None
) -> None:
    """The user may write [a, b), the key c, and everything from x on."""
    writable = [(b"a", b"b"), (b"c", b""), (b"x", b"\0")]
    permissions = [authpb.Permission(permType=authpb.Permission.WRITE, key=key, range_end=end) for key, end in writable]
    for request in (
        pb.AuthUserAddRequest(name="u", options=authpb.UserAddOptions(no_password=True)),
        pb.AuthRoleAddRequest(name="r"),
        pb.AuthUserGrantRoleRequest(user="u", role="r"),
        *(pb.AuthRoleGrantPermissionRequest(name="r", perm=one) for one in permissions),
    ):
        harness.apply(requests.kind_of(request), request, pb.AuthRoleAddResponse)
    accounts = harness.state.accounts
    keys = [b"c", *(b"%b%d" % (prefix, number) for prefix in (b"a", b"y") for number in range(100))]
    attached = CountedKeys(keys if forbidden is None else [*keys, forbidden])
    authorizer, caller = Authorizer(accounts, attached), Caller("u", accounts.revision)
    request = pb.PutRequest(key=put_key, lease=7) if put_key else pb.LeaseRevokeRequest(ID=7)
    if forbidden is None:
        authorizer.check(request, caller)
    else:
        with pytest.raises(errors.RpcError) as caught:
            authorizer.check(request, caller)
        assert caught.value == errors.PERMISSION_DENIED
    assert len(attached.reads) <= len(writable)
    if put_key:
        assert not any(contains(*read, put_key) for read in attached.reads), "its neighbours may be tombstones"
