"""Real dualmode processes under crashes, signals, failing disks and operators' procedures."""
