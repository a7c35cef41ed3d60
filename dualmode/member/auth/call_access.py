"""Decides: who brings a call, and whether they may; what services ask before they answer or propose.

A caller is the user of a token, else the common name of a verified client certificate when clients need one. While
authentication is off, nobody is asked and services look at nothing but `is_on`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.state.auth.accounts import Accounts
from dualmode.member.state.auth.authorization import AttachedKeys, Authorizer
from dualmode.member.state.auth.caller import NOBODY, ROOT, Caller
from dualmode.member.state.auth.management import Tokens
from dualmode.member.state.auth.permissions import Permissions
from dualmode.member.state.kv.transaction import Transaction
from dualmode.rpc.calls import ClientCall
from dualmode.rpc.fair_queue import Party

#: Set by etcd's own JSON gateway, which stands in front of its members with a certificate of its own.
_FOREIGN_GATEWAY = "grpcgateway-accept"


class Access:
    """The rules for calls of one member; `lease.interface.Guard` and `watch.service.Authorize` are among them."""

    def __init__(
        self, accounts: Accounts, tokens: Tokens, attached: AttachedKeys, *, trusts_certificates: bool
    ) -> None:
        self._accounts = accounts
        self._tokens = tokens
        self._trusts_certificates = trusts_certificates
        self._permissions = Permissions(accounts)
        self._authorizer = Authorizer(accounts, attached)

    @property
    def is_on(self) -> bool:
        """Whether anybody is asked at all."""
        return self._accounts.is_enabled

    @property
    def enabled_revision(self) -> int:
        """The auth revision, or 0 while authentication is disabled. It changes whenever permissions may have."""
        return self._accounts.revision if self._accounts.is_enabled else 0

    # --- Who -------------------------------------------------------------------------------------------------

    def caller_of(self, call: ClientCall) -> Caller:
        """Who brings this call, NOBODY if they do not say. Raises INVALID_AUTH_TOKEN."""
        if not self._accounts.is_enabled:
            return NOBODY
        metadata = call.metadata
        if metadata.token is not None:
            caller = self._tokens.caller_of(metadata.token, self._accounts.revision)
            if caller is None:
                raise errors.INVALID_AUTH_TOKEN
            return caller
        name = call.peer.common_name
        # Behind a gateway of etcd's the certificate is the gateway's, not that of who asks. Our own JSON gateway is the
        # listener itself, so there it is the caller's, and counts.
        is_relayed = metadata.is_gateway and metadata.get(_FOREIGN_GATEWAY) is not None
        if name is None or not self._trusts_certificates or is_relayed:
            return NOBODY
        return Caller(name, self._accounts.revision)

    def named_caller_of(self, call: ClientCall) -> Caller:
        """The same for calls that go through the log; raises USER_EMPTY for who does not say, so that strangers cannot
        fill it."""
        caller = self.caller_of(call)
        if caller is NOBODY and self._accounts.is_enabled:
            raise errors.USER_EMPTY
        return caller

    def name_of(self, call: ClientCall) -> str:
        """Who brings this call, for people who read it; empty where they do not say, or cannot prove it any more."""
        try:
            return self.caller_of(call).username
        except RpcError as error:
            error.forget_raising()
            return ""

    def is_root(self, call: ClientCall) -> bool:
        """Whether one with the role root brings it; nobody has it while authentication is off."""
        return self._accounts.is_enabled and self._permissions.is_root(self.caller_of(call))

    def party_of(self, call: ClientCall) -> Party:
        """Whose turn it is when they ask for much: the user's, or that of the host they call from."""
        address = call.peer.address
        return Party(self.name_of(call) or address.rpartition(":")[0], address)

    def root(self) -> Caller:
        """Who the member's own proposals are made for (leases that expired)."""
        return Caller(ROOT, self._accounts.revision) if self._accounts.is_enabled else NOBODY

    # --- Whether ---------------------------------------------------------------------------------------------

    def check_user(self, call: ClientCall) -> Caller:
        """Any user that exists; gives them."""
        caller = self.caller_of(call)
        if self._accounts.is_enabled:
            self._permissions.check_user(caller)
        return caller

    def check_root(self, call: ClientCall) -> Caller:
        """Users with the role root; gives them."""
        caller = self.caller_of(call)
        if self._accounts.is_enabled:
            self._permissions.check_root(caller)
        return caller

    def check_read(self, call: ClientCall, key: bytes, range_end: bytes) -> None:
        """Who may read all that (key, range_end) means, now: to be asked when the answer is made."""
        if self._accounts.is_enabled:
            caller = self.caller_of(call)
            self._permissions.check_read(caller, key, range_end)
            self._permissions.check_unchanged(caller)

    def may_read(self, username: str, key: bytes, range_end: bytes) -> bool:
        """Return whether a user who was identified earlier still exists and may read the range."""
        if not self._accounts.is_enabled:
            return True
        try:
            self._permissions.check_read(Caller(username, self._accounts.revision), key, range_end)
        except RpcError as error:
            error.forget_raising()
            return False
        return True

    def check_txn(self, call: ClientCall, transaction: Transaction) -> None:
        """The same for a transaction that only reads."""
        if self._accounts.is_enabled:
            caller = self.named_caller_of(call)
            self._authorizer.check_txn(transaction, caller)
            self._permissions.check_unchanged(caller)

    # --- lease.interface.Guard ----------------------------------------------------------------------------------

    def check_readable(self, call: ClientCall, keys: Iterable[bytes]) -> None:
        """Who may read all these keys."""
        if self._accounts.is_enabled:
            caller = self.caller_of(call)
            if not self._permissions.is_root(caller):
                for key in keys:
                    self._permissions.check_read(caller, key, b"")

    @property
    def auth_revision(self) -> int:
        """The revision of the auth store, which increases with every change to users and roles."""
        return self._accounts.revision

    def check_renewal(self, call: ClientCall, lease_id: int) -> None:
        """Who may write all keys on a lease: keeping it alive keeps them."""
        if self._accounts.is_enabled:
            self._authorizer.check_lease(lease_id, self.check_user(call))

    def sees_every_lease(self, call: ClientCall) -> bool:
        """Root does."""
        return not self._accounts.is_enabled or self._permissions.is_root(self.caller_of(call))

    # --- Questions about users and roles ---------------------------------------------------------------------

    def check_user_get(self, call: ClientCall, name: str) -> None:
        """Root, and users about themselves."""
        self._check_root_unless(call, lambda caller: caller.username == name)

    def check_role_get(self, call: ClientCall, role: str) -> None:
        """Root, and users about the roles they have."""
        self._check_root_unless(call, lambda caller: self._permissions.has_role(caller, role))

    def _check_root_unless(self, call: ClientCall, is_own: Any) -> None:
        if not self._accounts.is_enabled:
            return
        caller = self.caller_of(call)
        try:
            self._permissions.check_root(caller)
        except RpcError as error:
            if not is_own(caller):
                raise
            error.forget_raising()
