"""Benchmarks of the reference deployment: three members with mutual TLS and authentication."""
