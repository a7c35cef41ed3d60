"""The entry point and the health check of the container image."""
