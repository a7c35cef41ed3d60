"""Per-client rate limits for members and proxies."""
