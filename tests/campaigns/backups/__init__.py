"""The real backup job on a simulated clock, with a model cluster. See `__main__.py`."""
