"""Gathering what `ctl diagnose` and `ctl top` report."""
