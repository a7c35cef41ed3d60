"""The test suite. It mirrors the package and adds cross-cutting tests, such as interop, differential and sim."""
