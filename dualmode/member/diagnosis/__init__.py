"""Collecting what a member observes for `status/diagnosis.py`, and displaying the findings."""
