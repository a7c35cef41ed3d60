"""Tests of dualmode.edge.tls."""
