"""Bugs that are planted one at a time in a copy of the source, and that the simulation must find."""
