"""Deterministic simulation of whole members on a simulated clock, network and disk (see README.md)."""
