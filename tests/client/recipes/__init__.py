"""Tests of `dualmode.client.recipes`."""
