"""Tests that options change a server's behaviour, from the command line through to the effect.

tests/config checks how options are parsed. Options that belong to one feature are tested with that feature.
"""
