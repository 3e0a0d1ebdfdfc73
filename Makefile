# Each target installs what it needs, in pinned versions. CONTRIBUTING.md describes the environments.
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

SCRIPTS := $(if $(filter Windows_NT,$(OS)),Scripts,bin)
PURE := .venv/$(SCRIPTS)
BIN := .venv-full/$(SCRIPTS)
PIP := $(PURE)/python -m pip --disable-pip-version-check
PINS := -c constraints.txt -c tests/constraints.txt
# One more than the cores of a small machine, because many tests wait for a timer or a process.
JOBS ?= 3
PARALLEL = -q -n $(JOBS) --dist worksteal
SEED ?= 1
# Keeps the output of parallel targets apart, where make supports it.
SYNC := $(if $(filter output-sync,$(.FEATURES)),--output-sync=target)
# Includes folders, because removing a file changes only its folder.
SOURCES := $(shell find orbit_net -name __pycache__ -prune -o -print)
# Otherwise each worker and subprocess would compile the sources again.
unexport PYTHONDONTWRITEBYTECODE

# SHORT=1 selects the shorter runs of CI: $(call pick,SHORT,FULL).
pick = $(if $(SHORT),$(1),$(2))
# Skips a check whose program is missing, except in CI.
without = echo "not available here: $(1)"; test -z "$$CI"
# Runs third-party code in a network namespace that has only loopback. LOGNAME gives pytest a temporary folder of
# its own there, since it could not clean up the files that other users own in the usual one.
isolated = LOGNAME=$$(id -un)-isolated sh scripts/loopback_only.sh $(1); status=$$?; \
	if [ $$status = 69 ]; then $(call without,a network namespace); else exit $$status; fi

# The tests that depend on the interpreter.
UNIT := -m 'not once and not stress' --ignore-glob='tests/compat/test_api*' --ignore-glob='tests/compat/test_*_upgrade.py' \
	$(addprefix --ignore=tests/,compiler contract docs interop telemetry tools system/chaos system/conformance) \
	$(addprefix --ignore=tests/cluster/,auth directory keyspace node)
# The tests that PyPy's garbage collector, JIT, sockets or TLS can affect.
UNIT_pypy := -m 'not stress and (jit or not once)' $(addprefix tests/cluster/,actors model raft) \
	$(addprefix tests/rpc/,client codec http2 server transport sync/test_interruptions.py)
MUTANTS := tests/system/simulation tests/cluster/wal/test_mutations.py
COSTS := tests/system/chaos tests/rpc/codec
CHANGES := tests/compat/test_changes.py
ADAPTER := tests/interop/test_adapter.py
WEB_CHANNEL := $(addprefix tests/web_clients/,test_servers.py test_pyodide.py)
LONGEST := tests/cluster/|test_default_keepalive
WINDOWS := .tools/windows
WINDOWS_SHORT := tests/system/test_windows.py tests/docs/test_readme.py tests/rpc/sync/test_exit.py \
	tests/cluster/wal/test_files.py $(addprefix tests/rpc/transport/test_,socket_stream.py loss.py tls.py) \
	-k 'not (600 and trio or every_module)'
# What trio, pytest and zoneinfo also need on Windows. cffi is compiled.
WINDOWS_PACKAGES := cffi pycparser colorama==0.4.6 tzdata
INSTALL_WINE := apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends wine wine64
TONIC := tests/interop/tonic
NPM := npm ci --silent --no-audit --no-fund --ignore-scripts --fetch-retries=1 --fetch-timeout=20000
CARGO := CARGO_NET_RETRY=1 CARGO_HTTP_TIMEOUT=20 CARGO_TARGET_DIR=.tools/tonic cargo

.PHONY: help demo gen test lint types docs build clean test-all slow upgrade floods costs mutants wallets pure interop grpcio conformance \
	connect-conformance web-clients web-channel windows chaos administer soak grpcio-pure flaky stalls fallbacks coverage bench profile release lock node-tools go-programs

help:
	@sed -n -e 's/^## //p' -e 's/^\([a-z%-]*\):.*## /  \1	/p' Makefile | sed 's/%/NAME/' | expand -t 23

## Everyday targets:

demo: .venv/installed ## run three nodes under load, kill the leader and restart all nodes; DIRECTORY=etcd uses etcd
	$(PURE)/python scripts/demo.py $(DIRECTORY)

gen: .venv/ready ## regenerate the code from the protos
	$(PURE)/python scripts/gen.py

test: $(if $(TESTS),.venv-full/installed,.venv/installed) ## run the quick tests, or with TESTS=path all tests there
	$(if $(TESTS),$(BIN)/pytest -q $(TESTS),$(PURE)/pytest -q -n 2 --dist worksteal --tier=quick --list-quick=.venv/quick-cases)

lint: .venv-full/installed ## check style and import layers
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache

types: .venv-full/installed node-tools ## run mypy and pyright
	$(BIN)/mypy
	@if [ -e .tools/node/installed ]; then .tools/node/node_modules/.bin/pyright; fi

docs: .venv-full/group-docs ## build the documentation into site/
	$(BIN)/python -m sphinx -b html -W --keep-going -q docs site
	@echo "Open site/index.html"

build: .venv/ready ## build the sdist and the wheel into dist/
	$(PURE)/python -m hatchling build --clean

clean: ## remove environments and build output
	rm -rf .venv .venv-* .tools .conformance dist site .mypy_cache .pytest_cache .ruff_cache .hypothesis $(TONIC)/Cargo.lock \
		$(addprefix docs/reference/,api changelog.md vulnerabilities.md)

## Longer checks (SHORT=1 shortens them as in CI):

# Two targets run at a time, because each leaves a core idle now and then. Shared files are installed beforehand.
# The last targets run alone: they measure CPU time, or hold leases in real time.
test-all: .venv-full/group-integrations .venv-sdks/installed node-tools go-programs ## run all of this section; SHORT=1 omits web-clients, Python 3.13, 3.14 and 3.14t
	$(MAKE) -j2 $(SYNC) conformance sim-tx
	$(MAKE) -j2 $(SYNC) -o dist/wheel -o node-tools -o go-programs slow upgrade floods interop grpcio python-3.12 python-3.15 \
		python-pypy mutants sim-raft sim-actors pure $(call pick,,python-3.13 python-3.14 python-3.14t web-clients)
	$(MAKE) -j2 $(SYNC) windows web-channel grpcio-pure
	$(MAKE) costs connect-conformance wallets demo
	@if command -v "$${ETCD:-etcd}" > /dev/null; then $(MAKE) demo DIRECTORY=etcd; else $(call without,etcd); fi

slow: .venv/installed .venv-full/group-integrations .tools/datadog/installed node-tools go-programs ## run the slow tier, without interop and stress tests
	$(call pick,,TEST_ORBIT_NET_INVOCATIONS=100000) $(BIN)/pytest $(PARALLEL) --tier=slow --list-quick=.venv-full/quick-cases \
		--ignore=tests/interop -m 'not stress' $(call pick,--one-loop='$(LONGEST)')
	@# Each case runs exactly once only if both environments agree on the quick tier. The list of make test may be stale.
	@cmp -s .venv/quick-cases .venv-full/quick-cases || \
		$(PURE)/pytest -qqq --collect-only --tier=quick --list-quick=.venv/quick-cases | sed "/: [0-9]*$$/d"
	diff .venv/quick-cases .venv-full/quick-cases

upgrade: .venv-full/installed ## run the previous release's examples and public tests, and a program for each change: TESTS=path
	$(if $(TESTS),,$(BIN)/pytest $(PARALLEL) -m stress $(CHANGES))
	PYTHONPATH=tests $(BIN)/python -m support.previous_release --jobs $(JOBS) $(TESTS)

floods: .venv-full/installed ## run the stress tests with thousands of calls and connections
	$(BIN)/pytest $(PARALLEL) -n 2 -m stress $(addprefix --ignore=,tests/interop $(COSTS) $(MUTANTS) $(CHANGES)) $(call pick,-k 'not trio')

costs: .venv-full/installed ## check the CPU time and memory that hostile input costs
	$(BIN)/pytest -q -m stress $(COSTS)

mutants: .venv-full/installed ## check that the simulations and crash tests find each injected bug
	$(BIN)/pytest $(PARALLEL) -n 2 -m stress $(MUTANTS) $(call pick,--sample=12)

sim-raft: LENGTH = --steps $(or $(STEPS),$(call pick,500000,1000000))
sim-tx: LENGTH = --runs $(or $(RUNS),50)
sim-actors: LENGTH = --runs $(or $(RUNS),6)
sim-%: .venv-full/installed ## simulate raft (STEPS=n), tx or actors (RUNS=n) under faults: SEED=n
	$(BIN)/python scripts/simulate.py $* --seed $(SEED) $(LENGTH)

wallets: .venv-full/installed ## check 1,000 durable wallets under faults, on each state store and both loops: SEED=n
	$(BIN)/python scripts/chaos --seed $(SEED) $(call pick,--loop trio) \
		$(addprefix wallets-,sqlite keyspace $(call pick,outages-short,etcd postgres failover outages overload overload-postgres))

# Plain assertions save a tenth of the time; the main interpreter explains a failure better.
python-%: .venv-full/installed dist/wheel ## test the wheel on 3.12 (with the oldest dependencies), 3.13, 3.14, 3.14t, 3.15 or pypy: TESTS=path
	@python=$$(sh scripts/find_python.sh $*) || { $(call without,Python $*); exit; }; set -ex; \
	sh scripts/venv.sh $(BIN)/python dist/*.whl $* "$$python"; \
	.venv-$*/bin/pytest $(PARALLEL) --assert=plain $(or $(TESTS),$(UNIT_$*),$(UNIT)) $(call pick,--tier=quick $(SAMPLE_$*)); \
	$(if $(SHORT)$(TESTS),,TEST_ORBIT_NET_ADAPTER_PYTHON=.venv-$*/bin/python $(BIN)/pytest -q $(ADAPTER); .venv-$*/bin/python scripts/demo.py)
SAMPLE_3.15 := --sample=2
SAMPLE_pypy := --sample=6

pure: .venv/installed dist/wheel ## check that the built wheel, and the environment of make test, need no compiled code
	$(PURE)/python scripts/pure dist/*.whl .venv

interop: .venv-full/group-integrations node-tools ## test against other gRPC implementations
	@if $(MAKE) -s .tools/tonic/fetched 2> /dev/null; then $(MAKE) -s .tools/tonic/installed; \
	else $(call without,tonic (needs cargo and its registry)); fi
	$(BIN)/pytest $(PARALLEL) tests/interop --ignore=$(ADAPTER)

grpcio-pure: ## run make grpcio with pure-Python protobuf behind our codec
	PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python ORBIT_NET_PB2_CODEC=always $(MAKE) grpcio

grpcio: .venv-full/installed .venv-sdks/installed ## test the grpcio adapter with grpcio's own tests, SDKs and real grpcio
	$(BIN)/python scripts/grpcio_suite
	@$(call isolated,.venv-sdks/bin/pytest -q tests/sdks)
	$(BIN)/pytest -q $(ADAPTER)

conformance: .venv-full/installed ## run the official protobuf conformance suite
	$(BIN)/python scripts/conformance

connect-conformance: .venv-full/group-integrations ## run the Connect conformance suite: server and client on both loops, and ASGI
	$(BIN)/python scripts/connect_conformance $(call pick,--loop asyncio --mode server --mode client)

web-clients: .venv-full/installed .venv-web/ready ## call the web example with curl, buf and Chromium, and check its OpenAPI document
	@if ! $(MAKE) -s .tools/web/installed 2> /dev/null; then $(call without,the web clients (need npm and its registry)); exit; fi; \
	$(call isolated,$(BIN)/pytest -q tests/web_clients $(addprefix --ignore=,$(WEB_CHANNEL)))

web-channel: .venv-full/group-bench dist/wheel ## test the gRPC-Web and Connect client against connect-es and connectrpc, and in Chromium
	@if ! $(MAKE) -s .tools/web/installed .tools/web/wheels; then $(call without,the web peers (need npm and its registry)); exit; fi; \
	$(call isolated,$(BIN)/pytest -q $(WEB_CHANNEL))

windows: ## run the quick tests and the README's examples on Windows CPython under Wine: TESTS=path
	@command -v wine > /dev/null || { [ "$$(id -u)" = 0 ] && $(INSTALL_WINE); } || { $(call without,Wine); exit; }; \
	command -v micromamba > /dev/null || { $(call without,micromamba); exit; }; \
	$(MAKE) -s $(WINDOWS)/ready || exit; \
	$(call isolated,sh scripts/wine.sh -m pytest $(PARALLEL) -n 2 $(or $(TESTS),--tier=windows $(call pick,$(WINDOWS_SHORT))))

## Searches, measurements and maintenance (not part of test-all):

chaos: .venv-full/installed ## partition, pause, kill and corrupt clusters of real processes, as root on Linux: SCENARIO="name…" SEED=n
	$(BIN)/python scripts/chaos $(SCENARIO) --seed $(SEED)

administer: SECONDS = 300
administer: .venv-full/installed ## mix the runbook's procedures with kills, on real processes under load: SEED=n SECONDS=n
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
	$(PURE)/pytest $(PARALLEL) -n 2 --tier=quick -p support.hidden_names $(or $(TESTS),$(addprefix tests/,base rpc grpcio testing))

coverage: .venv-full/group-integrations node-tools ## compare the branch coverage of the quick tier with that of both tiers
	sh scripts/coverage.sh $(BIN) $(PARALLEL)

PYPY = $(wildcard .venv-pypy/bin/python)
FREE_THREADED = $(wildcard .venv-3.14t/bin/python)
bench: .venv-full/group-bench ## compare with grpcio, grpclib, connectrpc and etcd, and rewrite the benchmark page; more after make python-pypy python-3.14t
	$(BIN)/python scripts/bench.py $(if $(PYPY),--pypy $(PYPY)) $(if $(FREE_THREADED),--free-threaded $(FREE_THREADED))

profile: .venv-full/installed ## profile a call: WORK=unary, one-by-one, ping-pong, 3mb…
	$(BIN)/python scripts/profile_calls.py $(or $(WORK),one-by-one)

release: .venv-full/group-release ## build and check the distributions, and install them in empty environments
	$(BIN)/python scripts/release

lock: .venv/ready ## update the pinned versions
	$(PURE)/python scripts/lock.py

# --- environments and tools ---

# pip prefers compiled wheels, and only its download command can be restricted to pure ones.
.venv/ready: constraints.txt
	@echo "Installing pure wheels into .venv (once; make clean removes it)."
	python=$$(sh scripts/find_python.sh main) && "$$python" -m venv --clear .venv
	$(PIP) download -q --only-binary=:all: --platform=any --implementation=py --abi=none --no-deps -r $< -d .venv/wheels
	$(PIP) install -q --no-compile --no-index --no-deps .venv/wheels/*.whl
	$(if $(filter Windows_NT,$(OS)),$(PIP) install -q $(PINS) $(WINDOWS_PACKAGES))
	rm -r .venv/wheels
	touch $@

.venv-full/ready: .venv/ready tests/constraints.txt
	@echo "Installing about 300 MB, with compiled packages, into .venv-full (once; make clean removes it)."
	$(PURE)/python -m venv --clear --without-pip .venv-full
	$(PIP) --python .venv-full install -q --no-compile $(PINS) -r constraints.txt --group dev
	touch $@

# An editable install: tests, and the programs that they start, run the working tree.
.venv/installed .venv-full/installed: %/installed: %/ready pyproject.toml orbit_net/__init__.py
	$(PIP) --python $* install -q --no-deps --no-build-isolation --editable .
	touch $@

.venv-full/group-%: .venv-full/installed
	$(PIP) --python .venv-full install -q $(PINS) --group $*
	touch $@

.tools/datadog/installed: .venv/ready tests/constraints.txt
	rm -rf $(@D)
	$(PIP) install -q --no-compile $(PINS) --target $(@D) --group datadog
	touch $@

dist/wheel: .venv/ready pyproject.toml README.md LICENSE $(SOURCES)
	rm -rf dist
	$(PURE)/python -m hatchling build -t wheel
	touch $@

# Installed as by a user: with --find-links, pip prefers the stand-in wheel to grpcio. The sources contain test suites.
.venv-sdks/ready: constraints.txt tests/constraints.txt | .venv/installed dist/wheel
	$(PURE)/python -m venv --clear --without-pip .venv-sdks
	$(PURE)/orbit-net grpcio-wheel --out .venv-sdks/wheels
	grep -hv '^grpcio==' $^ > .venv-sdks/pins
	$(PIP) --python .venv-sdks install -q --no-compile -c .venv-sdks/pins --find-links .venv-sdks/wheels --group sdks dist/*.whl
	$(PIP) download -q --no-deps $(PINS) -d .venv-sdks/sources --no-binary aetcd,google-api-core aetcd google-api-core
	touch $@

.venv-sdks/installed: .venv-sdks/ready dist/wheel
	$(PURE)/orbit-net grpcio-wheel --out .venv-sdks/wheels
	$(PIP) --python .venv-sdks install -q --no-deps --force-reinstall dist/*.whl .venv-sdks/wheels/*.whl
	$(PIP) --python .venv-sdks check
	touch $@

.venv-web/ready: tests/web_clients/constraints.txt | .venv/ready
	$(PURE)/python -m venv --clear --without-pip .venv-web
	$(PIP) --python .venv-web install -q --no-compile -r $<
	touch $@

.tools/web/installed: $(wildcard tests/web_clients/package*.json)
.tools/node/installed: $(wildcard tests/interop/node/package*.json)
.tools/web/installed .tools/node/installed:
	mkdir -p $(@D)
	cp $(filter %.json,$^) $(@D)
	cd $(@D) && $(NPM)
	touch $@

.tools/web/wheels: .tools/node/installed scripts/pyodide_pins.py .venv/ready
	rm -rf $@ $@.new
	$(PIP) download -q --only-binary=:all: --platform=any --python-version=3.14 --no-deps -d $@.new $$($(PURE)/python scripts/pyodide_pins.py)
	mv $@.new $@

# micromamba puts pip into lib, which Wine would confuse with Lib.
$(WINDOWS)/ready: constraints.txt tests/constraints.txt pyproject.toml | .venv/ready
	rm -rf $(WINDOWS)
	CONDA_OVERRIDE_WIN=10 micromamba create -y -q -p $(abspath $(WINDOWS))/python --platform win-64 \
		--override-channels -c conda-forge python=3.12
	rm -rf $(WINDOWS)/python/lib
	$(PIP) install -q --no-compile --no-deps --only-binary=:all: --platform=win_amd64 --python-version=3.12 \
		--target $(WINDOWS)/python/Lib/site-packages $(PINS) -r constraints.txt $(WINDOWS_PACKAGES)
	touch $@

node-tools:
	@$(MAKE) -s .tools/node/installed 2> /dev/null || { $(call without,the Node.js tools (need npm and its registry)); }

# The tests also build these, but a first build would exceed their timeout.
go-programs:
	@(cd tests/etcd_go && go build -buildvcs=false -o ../../.tools/go/ ./...) || { $(call without,etcd 3.6 (needs Go and its registry)); }

.tools/tonic/fetched: $(TONIC)/Cargo.toml
	mkdir -p $(@D)
	$(CARGO) fetch -q --manifest-path $<
	touch $@

# A separate step, so that a compile error is not taken for a missing registry.
.tools/tonic/installed: .tools/tonic/fetched $(wildcard $(TONIC)/*.rs $(TONIC)/src/*.rs protos/orbit/*/*.proto)
	$(CARGO) build -q --offline --manifest-path $(TONIC)/Cargo.toml
	touch $@
