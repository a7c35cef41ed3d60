"""A proxy that runs as several processes on the same ports (`--workers`)."""
