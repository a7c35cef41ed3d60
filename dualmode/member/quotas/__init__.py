"""Quotas on the number of keys and bytes under a key prefix."""
