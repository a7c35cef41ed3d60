"""The test suite. It mirrors the repository, except for `system` and `campaigns`, which span it, and `harness`."""
