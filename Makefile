# Two commands do it all on a fresh machine with Python 3.11+ and make:
#   make member   sets up and runs one member on 127.0.0.1:2379, data in default.etcd
#   make test     sets up and passes the tests
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready-run
READY_DEV := $(VENV)/.ready-dev
READY_COMPILED := build/.ready-compiled
# Two more than there are cores: much of the suite waits for elections, leases and processes that start.
JOBS ?= $(shell expr $$($(PYTHON) -c 'import os; print(os.cpu_count())') + 2)
# Says something where the hot path can be compiled: there is a C compiler, and there are Python's headers.
INCLUDE = $(shell $(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("include"))')
CAN_COMPILE = $(and $(shell command -v cc),$(wildcard $(INCLUDE)/Python.h))
SEEDS ?= 100
FIRST ?= 0

.PHONY: member proxy wheel release can-compile test test-compiled lint guard sim judge bench bench-proxies bench-large bench-all protos clean help

help: ## what each target does
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 12

$(VENV)/bin/python:
	$(PYTHON) -m venv $(VENV)

$(READY): pyproject.toml requirements/locked.txt | $(VENV)/bin/python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check -c requirements/locked.txt -e .
	touch $@

$(READY_DEV): pyproject.toml requirements/locked.txt | $(VENV)/bin/python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check -c requirements/locked.txt -e '.[dev]'
	touch $@ $(READY)

member: $(READY) ## run one member on 127.0.0.1:2379, data in default.etcd (COMPILED=1: the compiled hot path)
	$(if $(COMPILED),$(MAKE) wheel)
	@$(if $(COMPILED),,echo "This is plain Python. Twice as fast: make member COMPILED=1 (needs a C compiler, and some minutes once)")
	$(if $(COMPILED),PYTHONPATH=build/compiled $(BIN)/python -P -m dualmode,$(BIN)/dualmode) member $(ARGS)

proxy: $(READY) ## run a proxy in front of 127.0.0.1:2379
	$(BIN)/dualmode proxy $(ARGS)

test: $(READY_DEV) ## unit and interop tests
	$(BIN)/python -m pytest -n $(JOBS) --dist worksteal $(ARGS)

$(READY_COMPILED): $(READY_DEV) pyproject.toml hatch_build.py $(shell find dualmode -name '*.py')
	rm -rf build/wheel build/compiled
	DUALMODE_COMPILED=1 $(BIN)/python -m hatchling build --target wheel --directory build/wheel
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps --target build/compiled build/wheel/*.whl
	touch $@

wheel: $(READY_COMPILED) ## a wheel whose hot path is compiled (needs a C compiler), in build/wheel
	@ls build/wheel

can-compile: $(READY_DEV)
	@echo $(CAN_COMPILE)

test-compiled: $(READY_COMPILED) ## the tests, against the compiled modules
	rm -rf $(addprefix build/compiled/,tests benchmarks tools) && cp -r tests benchmarks tools docs conf certs examples packages README.md CHANGELOG.md CONTRIBUTING.md LICENSE Makefile pyproject.toml build/compiled
	cd build/compiled && PYTHONPATH=$$PWD ../../$(BIN)/python -m pytest -n $(JOBS) --dist worksteal $(ARGS)

lint: $(READY_DEV) ## ruff, mypy strict, import-linter
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

sim: $(READY_DEV) ## clusters on a simulated clock, network and disk: SEEDS=100 runs from FIRST=0 on
	$(BIN)/python -m tests.sim --seeds $(SEEDS) --first $(FIRST) $(ARGS)

judge: $(READY_DEV) ## an hour of clients at members that fail, each answer judged (ARGS="--members 1 --seconds 600")
	$(BIN)/python -m tests.judge $(ARGS)

guard: $(READY_DEV) ## CPU time of the hot path, beside what was recorded
	$(BIN)/python -m benchmarks.guard $(ARGS)

# ETCD=path/to/etcd: another one than the wheel's. Measured is what a release's wheel has; `make bench ARGS="--ours dualmode"` measures the plain modules.
bench: $(READY_DEV) ## side by side with etcd; prints a table of ratios (ARGS=--plot: draws docs/charts)
	$(if $(CAN_COMPILE),$(MAKE) wheel)
	$(BIN)/python -m benchmarks $(if $(CAN_COMPILE),--ours compiled) $(if $(ETCD),--etcd $(ETCD)) $(ARGS)

bench-proxies: $(READY_DEV) ## dualmode proxy beside etcd's gRPC proxy and gateway
	$(BIN)/python -m benchmarks.proxies $(if $(ETCD),--etcd $(ETCD)) $(ARGS)

bench-large: $(READY_DEV) ## a million keys, a million revisions and their compaction, a snapshot of a gigabyte
	$(BIN)/python -m benchmarks.large
	$(BIN)/python -m benchmarks.history
	$(BIN)/python -m benchmarks.snapshots

bench-all: bench bench-proxies bench-large ## all three: the better part of an hour

release: $(READY_DEV) ## source package and wheels for any Linux into dist/, each tried in an empty environment (ARGS=--plain: no compiling)
	$(BIN)/python -m tools.release $(ARGS)

protos: $(READY_DEV) ## compile dualmode/api/protos into the descriptor set that the package loads
	$(BIN)/python -m tools.compile_protos

clean: ## remove the environment and caches (never data)
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
