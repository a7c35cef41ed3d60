"""Long, seeded runs of whole clusters.

Each is a command, and its tests run a short sample (see docs/internals/testing.md).
"""
