"""The commands of `dualmode ctl`, one module per command or group."""
