"""Sequences of recoveries through which applications keep running."""
