"""Sequences of an operator's right and mistaken recoveries, on real processes."""
