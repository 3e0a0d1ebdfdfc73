# Targets that no gate runs.

.PHONY: chaos administer soak flaky stalls fallbacks coverage bench profile build release lock

## Searches, measurements and maintenance (not part of the gate or the release check):

chaos: .venv-full/installed ## partition, pause, kill and corrupt clusters of real processes, as root on Linux: SCENARIO="name…" SEED=n
	$(BIN)/python scripts/chaos $(SCENARIO) --seed $(SEED)

administer: SECONDS = 300
administer: .venv-full/installed ## mix an OrbitNode's procedures with kills, on real processes under load: SEED=n SECONDS=n
	$(BIN)/python scripts/administer.py --seed $(SEED) --seconds $(SECONDS)

soak: SECONDS = 180
soak: .venv-full/installed ## let 1,000 subscribers come and go while a tenth never read, also with grpcio, on Linux: SEED=n SECONDS=n
	$(BIN)/python scripts/soak_streams.py --seed $(SEED) --seconds $(SECONDS)

flaky: .venv-full/installed ## repeat the suite under CPU load while its processes are paused at random: RUNS=n SEED=n
	$(BIN)/python scripts/flaky $(or $(RUNS),3) --seed $(SEED) --keep .flaky

stalls: .venv-full/installed ## repeat each async test with clocks that sometimes jump by a second: SEED=n TESTS=path
	$(BIN)/pytest $(PARALLEL) --ignore=tests/interop -m 'not stress' -p support.stalls \
		--stall-seed $(SEED) -o timeout_func_only=true $(TESTS)

fallbacks: .venv/installed ## run the quick tests of the gRPC layer with all optional private names hidden: TESTS=path
	$(PURE)/pytest $(PARALLEL) -n 2 --tier=quick --all-folders -p support.hidden_names $(or $(TESTS),$(addprefix tests/,base rpc grpcio_adapter testing))

coverage: .venv-full/group-integrations node-tools ## compare the branch coverage of the quick tier with that of the gate's tests
	sh scripts/coverage.sh $(BIN) $(PARALLEL)

PYPY = $(wildcard .venv-pypy/bin/python)
FREE_THREADED = $(wildcard .venv-3.14t/bin/python)
bench: .venv-full/group-bench ## compare with grpcio, grpclib, connectrpc, PySyncObj and etcd, and rewrite the benchmark page; more after make python-pypy python-3.14t
	$(BIN)/python scripts/bench.py $(if $(PYPY),--pypy $(PYPY)) $(if $(FREE_THREADED),--free-threaded $(FREE_THREADED))

profile: .venv-full/installed ## profile a call: WORK=unary, one-by-one, ping-pong, 3mb…
	$(BIN)/python scripts/profile_calls.py $(or $(WORK),one-by-one)

build: .venv/ready ## build the sdist and the wheel into dist/
	$(PURE)/python -m hatchling build --clean

release: .venv-full/group-release ## build and check the distributions, and install them in empty environments
	$(BIN)/python scripts/release

lock: .venv/ready ## update the pinned versions
	$(PURE)/python scripts/lock.py
