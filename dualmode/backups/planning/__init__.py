"""Decide from a listing what can be restored and what may be deleted. There is no I/O here."""
