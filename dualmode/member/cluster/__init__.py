"""Cluster membership: joining, discovery, reconfiguration, versions and corruption checks."""
