"""Mutation testing with mutmut: small changes to the source that no test notices."""
