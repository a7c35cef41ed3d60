"""Tests of `dualmode.client.public`."""
