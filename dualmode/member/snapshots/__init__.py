"""Snapshots of a running member's store, which it exchanges with other members and sends to clients."""
