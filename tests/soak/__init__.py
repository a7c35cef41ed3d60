"""Soak tests, which check that a member's memory stays flat during a simulated day of leases and watches."""
