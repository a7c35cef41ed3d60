"""Ranges, writes and transactions on the multi-version store."""
