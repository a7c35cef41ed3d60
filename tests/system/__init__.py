"""Tests of the whole program that belong to no single package. Seeded searches are in `tests/campaigns`."""
