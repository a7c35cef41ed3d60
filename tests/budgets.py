"""Memory budgets that a few small requests can fill."""

from dualmode.http.routing import PeerIdentity
from dualmode.runtime.memory_budget import Account, BudgetPool, MemoryBudget


def small_budget(limit_bytes, ceiling_bytes=1 << 30):
    """Return a budget whose pools all have the same limit and ceiling."""
    budget = MemoryBudget()
    for name in budget.pools():
        setattr(budget, name, BudgetPool(limit_bytes, ceiling_bytes))
    return budget


def charged_peer(budget, address="192.0.2.1:1"):
    return PeerIdentity(address, is_tls=False, account=Account(budget, address))


def is_unused(budget):
    """Return whether everything has been refunded and nothing waits."""
    return not any(
        pool.used_bytes or pool.reserve_used_bytes or pool.waiting_claims or pool.buffers or pool.overdrafts
        for pool in budget.pools().values()
    )
