"""Take backups, and record the changes after them with a watch.

A chain is one backup and the segments after it, which are in a subfolder. Each job writes its own chains, without a
lock. There is one rule: in doubt, take a snapshot and start a new chain.
"""
