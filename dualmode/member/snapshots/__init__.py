"""Snapshots of the store: sent to lagging followers and to clients, and restored, imported or exported offline."""
