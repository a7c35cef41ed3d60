# The tests beyond `make test`, which `.ci/run` selects from.
.PHONY: test-slow test-incidents test-full test-compiled test-image test-platforms test-platforms-long test-python test-newest-python test-sqlite test-new-user test-lowest other-clients

READY_PLATFORMS := build/platforms/.ready
READY_LOWEST := build/.ready-lowest

test-slow: $(READY_DEV) ## run the slow tests of CI's first tier
	$(BIN)/python $(PYTEST) $(NAMED_PLUGINS) -m "slow and not full" $(ARGS)

test-incidents: $(READY_DEV) ## run only the whole program's simulated incidents and seeds among them, on one core
	$(BIN)/python -m pytest -q $(NAMED_PLUGINS) -m "not full" $(addprefix tests/campaigns/sim/program/,test_incidents.py test_runs.py)

# These keep a core busy each, and more of them at a time would starve their members.
test-full: JOBS = $(CORES)
test-full: $(READY_DEV) ## run the expensive tests, which only `.ci/run --full` runs
	$(BIN)/python $(PYTEST) -m full $(ARGS)

# Runs tests beside the installed package in the directory $(1), so that they import it and not the checkout.
define test-installed
rm -rf $(addprefix $(1)/,tests benchmarks tools)
cp -r tests benchmarks tools docs conf certs examples packages requirements *.md LICENSE NOTICE Makefile mkdocs.yml pyproject.toml $(1)
cd $(1) && PYTHONPATH=$$PWD $(abspath $(BIN))/python $(PYTEST) $(NAMED_PLUGINS) $(2)
endef

test-compiled: $(READY_DEV) $(READY_COMPILED) ## run every test against the compiled build
	$(call test-installed,build/compiled,$(ARGS))

# The image's compiled modules are tested outside it too, which needs the same version of Python.
IMAGE_PACKAGES = build/image/packages
test-image: $(READY_DEV) ## run the tests against the compiled modules from `make image` (VENV=build/venv-3.13 PYTHON=python3.13)
	@$(BIN)/python -c 'import sys; sys.exit(sys.version_info[:2] != (3, 13) and "pass VENV=build/venv-3.13 PYTHON=python3.13")'
	rm -rf build/image/compiled && mkdir build/image/compiled
	cp -r $(IMAGE_PACKAGES)/dualmode $(IMAGE_PACKAGES)/*__mypyc*.so build/image/compiled
	$(call test-installed,build/image/compiled,$(ARGS))

$(READY_PLATFORMS): tools/platforms.py tools/debian.py hatch_build.py pyproject.toml requirements/locked.txt | $(READY_DEV)
	$(BIN)/python -m tools.platforms
	touch $@

$(READY_PLATFORMS)-docker: $(READY_PLATFORMS)
	$(BIN)/python -m tools.platforms --docker
	touch $@

# Each file is one platform, whose tests share an enclosure.
PLATFORM_TESTS = $(BIN)/python -m pytest -v -ra -n 2 --dist loadfile tests/system/platforms $(ARGS)
test-platforms: $(READY_DEV) $(READY_PLATFORMS) ## run the units, the image from `make image` and the chart under systemd, Podman and a kubelet (needs root)
	TEST_PLATFORMS=short $(PLATFORM_TESTS)

test-platforms-long: $(READY_DEV) $(READY_PLATFORMS)-docker ## the same, and the compiled build under systemd, Docker, upgrades, and the chart's repairs, resizing and restore (ARGS="-k kubernetes")
	TEST_PLATFORMS=long $(PLATFORM_TESTS)

test-python: $(READY_DEV) ## run the end-to-end and client tests on another Python (VENV=build/venv-3.14 PYTHON=python3.14)
	$(BIN)/python $(PYTEST) tests/test_end_to_end.py tests/edge/tls tests/client/public $(ARGS)

test-newest-python: $(READY_DEV) ## install the wheel on the Python in build/python-3.15, and run a member, a proxy and the README's tests
	$(BIN)/python -m pytest -q -ra $(NAMED_PLUGINS) tests/system/installation/test_newest_python.py -k "wheel and not cluster"

SQLITE_TESTS := $(addprefix tests/,storage campaigns/damage campaigns/linearizability member/replica member/snapshots \
  system/memory/test_old_memtables.py system/operations/test_crash.py)
test-sqlite: JOBS = $(CORES)
test-sqlite: $(READY_DEV) ## run the slow tests of crashes, full disks and damage on SQLite (VENV=build/venv-3.15 PYTHON=python3.15)
	@! $(BIN)/python -c 'import rocksdict' 2>/dev/null || { echo "pass VENV=build/venv-3.15 PYTHON=python3.15" >&2; exit 1; }
	$(BIN)/python $(PYTEST) -m slow $(SQLITE_TESTS) $(ARGS)

test-new-user: $(READY_DEV) ## run `make member` and, offline, `make test` as an ordinary user of Debian's Python (needs root)
	$(BIN)/python -m tests.system.installation.new_user

$(READY_LOWEST): $(READY_DEV) tools/lowest_versions.py
	rm -rf build/lowest && mkdir -p build/lowest
	$(BIN)/python -m tools.lowest_versions >build/lowest/requirements.txt
	$(BIN)/python -m tools.lowest_versions --constraints >build/lowest/constraints.txt
	$(BIN)/python $(PIP_INSTALL) --no-warn-conflicts --target build/lowest \
	  -r build/lowest/requirements.txt -c build/lowest/constraints.txt
	touch $@

# The selection reaches every dependency. The old versions precede the environment's on the path, also in child processes.
LOWEST_TESTS := $(addprefix tests/,test_end_to_end.py api backups client/public/test_basics.py \
  commands/certs/test_certificates.py ctl/test_go_text.py edge/test_idle_wait.py edge/tls http/test_both_engines.py \
  http/test_conformance_hpack.py http/test_header_blocks.py http/test_h1.py main/test_main.py member/auth \
  proxy/endpoints/test_member_discovery.py proxy/forwarding/test_http_route.py rpc/gateway rpc/test_decode.py \
  rpc/test_json.py runtime status/test_metrics.py storage/test_backend.py storage/engines \
  member/state/test_legacy_requests.py member/state/test_lenient_decoding.py proxy/namespace rpc/audit \
  peer/test_client.py config/test_yaml_file.py client/test_srv_queries.py)
test-lowest: $(READY_LOWEST) ## run tests with the lowest version of each dependency that pyproject.toml allows
	PYTHONPATH=$(CURDIR)/build/lowest $(BIN)/python $(PYTEST) $(or $(ARGS),--sample-full $(LOWEST_TESTS))

other-clients: $(READY_DEV) ## fetch the clients for Node.js and Rust that `make test-full` runs (needs npm)
	npm install --silent --prefix build/clients etcd3@1.1.2
	$(BIN)/python -m pip install -q --upgrade --no-deps --only-binary :all: --target build/clients/python etcd-client-py==0.5.1
