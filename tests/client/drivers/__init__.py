"""Tests of `dualmode.client.drivers`."""
