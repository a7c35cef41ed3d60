"""The KV service: request validation, reads and their caches, and write proposals."""
