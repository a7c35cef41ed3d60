# Long, seeded runs. docs/internals/testing.md describes them.
.PHONY: sim sim-planted comparison-programs compare histories recoveries judge fuzz mutation

SEEDS ?= 100
FIRST ?= 0

sim: $(READY_DEV) ## simulate clusters with injected faults, for SEEDS=100 seeds starting at FIRST=0
	$(BIN)/python -m tests.campaigns.sim --seeds $(SEEDS) --first $(FIRST) $(ARGS)

sim-planted: $(READY_DEV) ## plant one bug for each invariant in a copy of the source, and simulate until it is found
	$(BIN)/python -m tests.campaigns.sim.planted $(ARGS)

comparison-programs: $(READY_DEV) ## fetch etcd and build the Go client for `make compare` (needs Debian)
	$(BIN)/python -m tests.campaigns.comparison.programs

compare: comparison-programs ## compare seeded days with etcd and the last release (ARGS="--minutes 60")
	$(BIN)/python -m tests.campaigns.comparison $(ARGS)

histories: comparison-programs ## migrate etcd clusters that have a seeded history (ARGS="--seeds 300")
	$(BIN)/python -m tests.campaigns.histories $(ARGS)

recoveries: $(READY_DEV) ## stop, wipe, copy, force, back up and restore members in seeded orders (ARGS="--seeds 200")
	$(BIN)/python -m tests.campaigns.recoveries $(ARGS)

judge: $(READY_DEV) ## check linearizability for an hour while members fail (ARGS="--members 1 --seconds 600")
	$(BIN)/python -m tests.campaigns.linearizability $(ARGS)

fuzz: $(READY_DEV) ## fuzz each parser for five minutes with atheris (ARGS="--seconds 20 peer_codec")
	$(BIN)/python $(PIP_INSTALL) 'atheris>=3'
	$(BIN)/python -m tests.campaigns.fuzz $(ARGS)

build/.ready-mutmut: requirements/mutation.txt requirements/locked.txt | $(READY_DEV)
	rm -rf build/mutmut
	$(BIN)/python $(PIP_INSTALL) --no-compile --target build/mutmut -c requirements/locked.txt -r requirements/mutation.txt
	touch $@

mutation: build/.ready-mutmut ## list small changes to the source that no test notices (ARGS="--since main", or ARGS=dualmode/raft)
	PYTHONPATH=$(CURDIR)/build/mutmut $(BIN)/python -m tests.campaigns.mutation $(ARGS)
