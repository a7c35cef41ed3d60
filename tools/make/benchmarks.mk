# Comparisons with etcd. docs/internals/benchmarking.md describes them.
.PHONY: guard bench bench-networks bench-large bench-workloads

guard: $(READY_DEV) ## compare the CPU cost of the hot path with the recorded values
	$(BIN)/python -m benchmarks guard $(ARGS)

# ETCD=path/to/etcd compares with that binary instead of etcd 3.5.1 from PyPI. LOAD=path is the Go load generator, which
# is otherwise built if Go is installed. The compiled build is measured too if there is a C compiler.
BENCH_OPTIONS = $(if $(ETCD),--etcd $(ETCD)) $(ARGS)
LOAD_OPTION = $(if $(LOAD),--load $(LOAD))

bench: compile-if-possible ## compare the CPU cost of three members with mutual TLS and authentication with etcd's
	$(BIN)/python -m benchmarks reference $(LOAD_OPTION) $(BENCH_OPTIONS)

bench-networks: compile-if-possible ## compare latency with slow disks and delayed links (needs root, and Go or LOAD=path)
	$(BIN)/python -m benchmarks real-networks $(LOAD_OPTION) $(BENCH_OPTIONS)

bench-large: compile-if-possible ## compare the costs of a Kubernetes-shaped store of 1 GB
	$(BIN)/python -m benchmarks large-store $(BENCH_OPTIONS)

bench-workloads: compile-if-possible ## compare the CPU cost of many kinds of request on one member
	$(BIN)/python -m benchmarks workloads $(BENCH_OPTIONS)
