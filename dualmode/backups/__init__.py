"""Backups in a directory or an object store: taking, listing, verifying, encrypting, pruning and fetching them.

Every call blocks, so a server makes them in a thread.
"""
