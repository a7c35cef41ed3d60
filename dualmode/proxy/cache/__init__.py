"""The cache of responses to serializable reads (`--cache-bytes`)."""
