"""Collecting what a member observes for `diagnosis/checks.py`, and displaying the findings."""
