"""Validation rules for options, grouped by subject."""
