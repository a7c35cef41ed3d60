"""Tests of `dualmode.client.core`."""
