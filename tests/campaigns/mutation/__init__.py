"""Mutation testing: small changes to the source that no test notices."""
