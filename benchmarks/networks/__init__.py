"""The benchmark with slow disks and delayed links."""
