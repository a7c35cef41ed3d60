"""Enabling authentication on a test's member or cluster."""

import dualmode


def enable_authentication(client: dualmode.Client, password: str = "secret") -> None:
    """Add the user `root` with the root role, and enable authentication."""
    client.users.add("root", password)
    client.users.add_role("root")
    client.users.grant_role("root", "root")
    client.users.enable()
