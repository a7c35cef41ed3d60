"""Real servers, clusters and clients, shared by the tests, the campaigns and the benchmarks."""
