"""Benchmarks of one member with very many connections, leases or keys."""
