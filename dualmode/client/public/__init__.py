"""The public `Client` and `AsyncClient` classes."""
