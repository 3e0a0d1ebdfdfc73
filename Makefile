# Every target sets up what it needs, in pinned versions; a second call is fast. There are two main environments:
#   .venv        pure wheels only (constraints.txt), for gen, demo, test, pure and build
#   .venv-full   the same packages and the compiled ones (tests/constraints.txt), for all other targets
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

PURE := .venv/bin
PURE_PIP := $(PURE)/python -m pip --disable-pip-version-check
BIN := .venv-full/bin
PIP := $(BIN)/python -m pip --disable-pip-version-check
PINS := -c constraints.txt -c tests/constraints.txt
# One more than the cores of a small machine: many tests wait for a timer or for another process.
JOBS ?= 3
SPREAD = -n $(JOBS) --dist worksteal
# Keeps the output of parallel targets apart, where make is new enough.
SYNC := $(if $(filter output-sync,$(.FEATURES)),--output-sync=target)
SEED ?= 1
STEPS ?= 1000000
KILLS ?= 50
WORK ?= one-by-one
# Other interpreters run what depends on the interpreter; peers, generators, attacks, tools and long searches run once.
UNIT := -m 'not once and not stress' --ignore=tests/tools/bench --ignore=tests/tools/benchmark --ignore=tests/system/chaos --ignore=tests/tools/cli --ignore-glob='tests/compat/test_api*' --ignore-glob='tests/compat/test_*_upgrade.py' --ignore=tests/compiler --ignore=tests/cluster/node/config --ignore=tests/system/conformance --ignore=tests/contract --ignore=tests/cluster/directory --ignore=tests/docs --ignore=tests/interop --ignore=tests/cluster/keyspace --ignore=tests/cluster/node --ignore=tests/cluster/auth --ignore=tests/telemetry
# PyPy runs what its collector, its JIT and its own modules for sockets and TLS can break: the core and the parts that wait.
# Codecs of others, examples, directories and attacks are the same Python on top of that, and would double the time.
PYPY := -m 'not stress and (jit or not once)' tests/rpc/http2 tests/rpc/codec tests/cluster/model tests/rpc/transport tests/rpc/client tests/rpc/server tests/rpc/sync/test_interruptions.py tests/cluster/actors tests/cluster/raft
# The longest searches of the slow tier run on one event loop in CI, and on the other in test-all.
NOT_IN_CI := trio and (attacks or test_every_checkpoint or test_against_etcd)
# The interpreter that make pypy has set up, or nothing.
PYPY_BIN = $(wildcard .venv-pypy/bin/python)
# Files, and folders too: a removed file changes only its folder.
SOURCES := $(shell find orbit_net -name __pycache__ -prune -o -print)
export TEST_ORBIT_NET_INSTALLED := 1
# Tests are compiled once, not once by each worker of each run.
unexport PYTHONDONTWRITEBYTECODE

# Nothing of a package runs while it is installed; and where there is no registry, do not try for long.
NPM := npm ci --silent --no-audit --no-fund --ignore-scripts --fetch-retries=1 --fetch-timeout=20000
NODE := tests/interop/node
MUTANTS := tests/system/simulation tests/cluster/wal/test_mutations.py
ADAPTER := tests/interop/test_adapter.py
WEB := tests/web_clients
TONIC := tests/interop/tonic
CARGO := CARGO_NET_RETRY=1 CARGO_HTTP_TIMEOUT=20 CARGO_TARGET_DIR=.venv-tonic cargo

# Carry on without a program that is missing, except in CI.
without = echo "not available here: $(1)"; test -z "$$CI"

.PHONY: help gen demo demos test test-all test-ci slow interpreters coverage node-tools go-programs flaky stalls stress floods costs mutants sim-raft sim-tx sim-actors chaos wallets administer invocations lint types pypy newest freethreaded bench bench-memory bench-scale frameworks profile bench-raft bench-tx kill-tx pure pure-check interop grpcio conformance connect-conformance web-clients docs build release lock clean

EVERYDAY := demo gen test lint types docs build clean
describe = sed -n 's/^\([a-z-]*\):.*\#\# /  \1\t/p' $(MAKEFILE_LIST) | expand -t 23

help:
	@echo "Everyday targets:"
	@for target in $(EVERYDAY); do $(describe) | grep "^  $$target "; done
	@printf '\nOther targets:\n'
	@$(describe) | grep -v $(foreach target,$(EVERYDAY),-e '^  $(target) ')

gen: .venv/ready ## regenerate the code from the protos
	$(PURE)/python scripts/gen.py

demo: .venv/installed ## run three nodes under load, kill the leader, restart all (DIRECTORY=etcd uses etcd)
	$(PURE)/python scripts/demo.py $(DIRECTORY)

demos: demo
	@if command -v "$${ETCD:-etcd}" > /dev/null; then $(PURE)/python scripts/demo.py etcd; else $(call without,etcd); fi

test: .venv/installed ## run the quick tests
	$(PURE)/pytest -q -n 2 --dist worksteal --tier=quick --list-quick=.venv/quick-cases

test-all: test-ci ## run everything that make test leaves out
	$(MAKE) -o dist/wheel mutants invocations wallets connect-conformance web-clients freethreaded
	$(MAKE) -o dist/wheel interpreters floods TIER=slow FLOODS=trio
	$(BIN)/pytest -q $(SPREAD) --tier=slow -m 'not stress' -k '$(NOT_IN_CI)' tests/cluster

# Two targets run at a time, because each leaves a core idle now and then. Nothing may be installed meanwhile.
test-ci: .venv/installed .venv-full/frameworks .venv-full/integrations .venv-sdks/installed node-tools go-programs ## run the part of test-all that CI has time for
	$(MAKE) -j2 $(SYNC) -o dist/wheel conformance sim-tx
	$(MAKE) -j2 $(SYNC) -o dist/wheel -o node-tools -o go-programs slow floods interop grpcio interpreters sim-raft sim-actors pure-check demos TIER=quick CASES='not ($(NOT_IN_CI))' FLOODS='not trio'
	$(MAKE) -o dist/wheel costs

slow: .venv/installed .venv-full/frameworks .venv-full/integrations node-tools go-programs ## run the slow tier, without interop and stress tests
	$(BIN)/pytest -q $(SPREAD) --tier=slow --list-quick=.venv-full/quick-cases --ignore=tests/interop -m 'not stress' -k '$(CASES)'
	@# Each case runs exactly once only if both environments agree on the quick tier. The list of make test may be stale.
	@cmp -s .venv/quick-cases .venv-full/quick-cases || \
		$(PURE)/pytest -qqq --collect-only --tier=quick --list-quick=.venv/quick-cases | sed "/: [0-9]*$$/d"
	diff .venv/quick-cases .venv-full/quick-cases

# Their assertions are not rewritten, which is a tenth of the time: a failure tells more on the main interpreter.
interpreters: .venv-full/installed ## run the unit tests on the other installed CPython versions: TIER=quick or slow
	sh scripts/others.sh $(BIN)/python dist/*.whl -q $(SPREAD) --assert=plain $(UNIT) $(if $(TIER),--tier=$(TIER))

coverage: .venv-full/frameworks .venv-full/integrations node-tools ## compare the branch coverage of the quick tier with that of all tests
	sh scripts/coverage.sh $(BIN) $(SPREAD)

flaky: RUNS = 3
flaky: .venv-full/installed ## repeat the suite while the machine is busy and processes are stopped at random: RUNS=n SEED=n
	$(BIN)/python scripts/flaky $(RUNS) --seed $(SEED) --keep .flaky

stalls: .venv-full/installed ## repeat each async test with clocks that jump by a second now and then: SEED=n TESTS=path
	$(BIN)/pytest $(SPREAD) --ignore=tests/interop -m 'not stress' -p support.stalls \
		--stall-seed $(SEED) -o timeout_func_only=true $(TESTS)

stress: floods costs ## run the flood, overload and cost tests

floods: .venv-full/installed
	$(BIN)/pytest -q -n 2 --dist worksteal --ignore=tests/interop --ignore=tests/system/chaos --ignore=tests/rpc/codec $(addprefix --ignore=,$(MUTANTS)) -m stress -k '$(FLOODS)'

mutants: .venv-full/installed ## check that the simulations and crash tests find each injected bug
	$(BIN)/pytest -q -n 2 --dist worksteal $(MUTANTS) -m stress

# What is measured in CPU seconds runs alone: other work beside it makes the same work dearer.
costs: .venv-full/installed
	$(BIN)/pytest -q tests/system/chaos tests/rpc/codec -m stress

sim-raft: .venv-full/ready ## simulate Raft under faults: SEED=n STEPS=n
	$(BIN)/python scripts/sim_raft.py --seed $(SEED) --steps $(STEPS)

sim-tx: RUNS = 50
sim-tx: .venv-full/ready ## simulate transactions under faults: SEED=n RUNS=n
	$(BIN)/python scripts/sim_tx.py --seed $(SEED) --runs $(RUNS)

sim-actors: RUNS = 6
sim-actors: .venv-full/ready ## simulate actor nodes under faults: SEED=n RUNS=n
	$(BIN)/python scripts/sim_actors.py --seed $(SEED) --runs $(RUNS)

kill-tx: .venv-full/installed ## kill transaction processes at critical points: KILLS=n
	$(BIN)/python scripts/tx_kill.py $(KILLS)

administer: SECONDS = 300
administer: .venv-full/installed ## mix the runbook's procedures with kills, on real processes under load: SEED=n SECONDS=n
	$(BIN)/python scripts/administer.py --seed $(SEED) --seconds $(SECONDS)

chaos: .venv-full/installed ## cut, pause, kill and damage clusters of real processes, as root on Linux: SCENARIO="name…" SEED=n
	$(BIN)/python scripts/chaos $(SCENARIO) --seed $(SEED)

wallets: .venv-full/installed ## check 1,000 durable wallets under faults, on each state store and both loops: SEED=n
	$(BIN)/python scripts/chaos $(addprefix wallets-,sqlite keyspace etcd postgres failover) --seed $(SEED)

invocations: .venv-full/installed ## send 100,000 invocations over a link that is cut repeatedly
	TEST_ORBIT_NET_INVOCATIONS=100000 $(BIN)/pytest -n 2 tests/cluster/actors/test_link.py -k random_cuts

lint: .venv-full/ready ## check style and import layers
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache

types: .venv-full/installed node-tools ## run mypy and pyright
	$(BIN)/mypy
	@if [ -e .venv-node/installed ]; then .venv-node/node_modules/.bin/pyright; fi

bench: .venv-full/bench ## measure against grpclib, grpcio and connectrpc, on PyPy too after make pypy
	$(BIN)/python scripts/bench.py $(if $(PYPY_BIN),--pypy $(PYPY_BIN))

bench-memory: .venv-full/installed ## measure the memory of an idle connection
	$(BIN)/python scripts/bench_memory.py

bench-scale: .venv-full/installed ## measure what a call costs among thousands of calls, connections, methods
	$(BIN)/python scripts/bench_scale.py

profile: .venv-full/installed ## profile a call: WORK=unary, one-by-one, ping-pong, 1m-unary…
	$(BIN)/python scripts/profile_calls.py $(WORK)

bench-raft: .venv-full/installed ## measure Raft on three nodes, against etcd if it is installed
	$(BIN)/python scripts/bench_raft.py --output docs/reference/benchmarks.md
	$(if $(PYPY_BIN),$(PYPY_BIN) scripts/bench_raft.py --output docs/reference/benchmarks.md)

bench-tx: .venv-full/installed ## measure distributed transactions with 2 and 5 participants; on PyPy too after make pypy
	$(BIN)/python scripts/bench_tx.py --output docs/reference/benchmarks.md
	$(if $(PYPY_BIN),$(PYPY_BIN) scripts/bench_tx.py --output docs/reference/benchmarks.md)

pure: ## prove that make gen, make test and the README's hello need no compiled code
	$(MAKE) gen
	$(MAKE) test
	$(MAKE) pure-check

pure-check: .venv/installed
	$(PURE)/python scripts/pure dist/*.whl .venv

frameworks: .venv-full/frameworks ## run the examples for web frameworks and notebooks
	$(BIN)/pytest tests/system/frameworks

pypy: .venv-full/installed ## run the tests that depend on the interpreter, and the demo, on PyPy
	@pypy=$$(sh scripts/debian.sh pypy); case $$? in 0) ;; 69) exit 0 ;; *) exit 1 ;; esac; \
	sh scripts/venv.sh $(BIN)/python dist/*.whl pypy "$$pypy" && \
	.venv-pypy/bin/pytest $(SPREAD) --assert=plain $(PYPY) && \
	TEST_ORBIT_NET_ADAPTER_PYTHON=.venv-pypy/bin/python $(BIN)/pytest -q $(ADAPTER) && \
	$(PIP) --python .venv-pypy/bin/python install -q -c constraints.txt rich typer && \
	.venv-pypy/bin/python scripts/demo.py

newest: .venv-full/installed ## run the unit suite on CPython 3.14: that of PATH, else Debian's
	@python=$$(sh scripts/debian.sh cpython); case $$? in 0) ;; 69) exit 0 ;; *) exit 1 ;; esac; \
	sh scripts/venv.sh $(BIN)/python dist/*.whl 3.14 "$$python" && \
	.venv-3.14/bin/pytest $(SPREAD) --assert=plain $(UNIT)

freethreaded: .venv-full/installed ## run the unit suite on free-threaded CPython 3.14, GIL off: that of PATH, else conda-forge's
	@python=$$(sh scripts/freethreaded.sh); case $$? in 0) ;; 69) $(call without,free-threaded CPython); exit ;; *) exit 1 ;; esac; \
	sh scripts/venv.sh $(BIN)/python dist/*.whl 3.14t "$$python" && \
	.venv-3.14t/bin/pytest -q $(SPREAD) --assert=plain $(UNIT) $(TESTS) && \
	TEST_ORBIT_NET_ADAPTER_PYTHON=.venv-3.14t/bin/python $(BIN)/pytest -q $(ADAPTER)

interop: .venv-full/integrations node-tools ## run the tests against other gRPC implementations
	@if $(MAKE) -s .venv-tonic/fetched 2> /dev/null; then $(MAKE) -s .venv-tonic/installed; \
	else $(call without,tonic (needs cargo and its registry)); fi
	$(BIN)/pytest -q $(SPREAD) tests/interop --ignore=$(ADAPTER)

grpcio: .venv-full/installed .venv-sdks/installed ## test the grpcio adapter: grpcio's own tests, SDKs, and interop with grpcio
	$(BIN)/python scripts/grpcio_suite
	@sh scripts/loopback_only.sh .venv-sdks/bin/pytest -q tests/sdks; status=$$?; \
	if [ $$status = 69 ]; then $(call without,the SDK tests (need a network namespace)); else exit $$status; fi
	$(BIN)/pytest -q $(ADAPTER)

conformance: .venv-full/installed ## run the official protobuf conformance tests
	$(BIN)/python scripts/conformance

connect-conformance: .venv-full/frameworks ## run the Connect conformance suite: server and client on both loops, and ASGI
	$(BIN)/python scripts/connect_conformance

web-clients: .venv-full/installed .venv-web/ready ## call the web example with curl, buf and Chromium, and check its OpenAPI document
	@if ! $(MAKE) -s .venv-web/node 2> /dev/null; then $(call without,the web clients (need npm and its registry)); exit; fi; \
	sh scripts/loopback_only.sh $(BIN)/pytest -q $(WEB); status=$$?; \
	if [ $$status = 69 ]; then $(call without,the web clients (need a network namespace)); else exit $$status; fi

docs: .venv-full/installed ## build the documentation into site/
	$(PIP) install -q $(PINS) -r scripts/website/constraints.txt
	$(BIN)/python -m sphinx -b html -W --keep-going -q docs site
	@echo "Open site/index.html"

build: .venv/ready ## build the sdist and the wheel into dist
	$(PURE)/python -m hatchling build --clean

release: .venv-full/ready ## build and check the distributions, and install them in empty environments
	$(PIP) install -q $(PINS) -r scripts/release/constraints.txt
	$(BIN)/python scripts/release

lock: .venv/ready ## update the pins in the constraints files
	$(PURE)/python scripts/lock.py

clean: ## remove environments and build output
	rm -rf .venv .venv-* .pypy .cpython dist site docs/reference/api docs/reference/changelog.md docs/reference/vulnerabilities.md .mypy_cache .pytest_cache .ruff_cache .hypothesis .conformance $(TONIC)/Cargo.lock

# pip prefers a compiled wheel where there is one. Only its download command can be restricted to pure ones.
.venv/ready: constraints.txt scripts/pythons.sh
	@echo "Installing pure wheels into .venv, once (make clean removes it)."
	"$$(sh scripts/pythons.sh main)" -m venv --clear .venv
	$(PURE_PIP) download -q --only-binary=:all: --platform=any --implementation=py --abi=none --no-deps \
		-r constraints.txt -d .venv/wheels
	$(PURE_PIP) install -q --no-compile --no-index --no-deps .venv/wheels/*.whl
	rm -r .venv/wheels
	touch $@

.venv-full/ready: .venv/ready tests/constraints.txt
	@echo "Installing into .venv-full, once: some 300 MB, with compiled packages (make clean removes it)."
	$(PURE)/python -m venv --clear --without-pip .venv-full
	$(PURE_PIP) --python $(BIN)/python install -q --no-compile -r constraints.txt -r tests/constraints.txt
	touch $@

dist/wheel: .venv/ready pyproject.toml README.md LICENSE $(SOURCES)
	rm -rf dist
	$(PURE)/python -m hatchling build -t wheel
	touch $@

# Django, Jupyter and the like are larger than all else in .venv-full, so only the targets that need them install them.
.venv-full/frameworks: tests/system/frameworks/constraints.txt | .venv-full/installed
.venv-full/integrations: tests/interop/constraints.txt | .venv-full/installed
.venv-full/bench: scripts/benchmarks/constraints.txt | .venv-full/installed
.venv-full/frameworks .venv-full/integrations .venv-full/bench:
	$(PIP) install -q $(PINS) -r $<
	touch $@

# Installed as a user would: with --find-links, pip prefers the stand-in wheel to grpcio. The sources have test suites.
.venv-sdks/ready: tests/sdks/constraints.txt constraints.txt | .venv/installed
	$(PURE)/python -m venv --clear --without-pip .venv-sdks
	$(PURE)/orbit-net grpcio-wheel --out .venv-sdks/wheels
	$(PURE_PIP) --python .venv-sdks/bin/python install -q --no-compile -c constraints.txt -c $< \
		--find-links .venv-sdks/wheels --group sdks dist/*.whl
	$(PURE_PIP) download -q --no-deps -c $< -d .venv-sdks/sources --no-binary aetcd,google-api-core aetcd google-api-core
	touch $@

.venv-sdks/installed: .venv-sdks/ready .venv/installed
	$(PURE)/orbit-net grpcio-wheel --out .venv-sdks/wheels
	$(PURE_PIP) --python .venv-sdks/bin/python install -q --no-deps --force-reinstall dist/*.whl .venv-sdks/wheels/*.whl
	$(PURE_PIP) --python .venv-sdks/bin/python check
	touch $@

# The tests build them too, but a first build takes longer than a test may.
go-programs:
	@(cd tests/etcd_go && go build -buildvcs=false -o ../../.venv-go/ ./...) || { $(call without,etcd 3.6 and its client (need Go and its registry)); }

node-tools:
	@$(MAKE) -s .venv-node/installed 2> /dev/null || { $(call without,the tools on Node.js (need npm and its registry)); }

.venv-node/installed: $(NODE)/package.json $(NODE)/package-lock.json
	mkdir -p .venv-node
	cp $^ .venv-node
	cd .venv-node && node --version && $(NPM)
	touch $@

.venv-web/ready: $(WEB)/constraints.txt | .venv/ready
	$(PURE)/python -m venv --clear --without-pip .venv-web
	$(PURE_PIP) --python .venv-web/bin/python install -q --no-compile -r $<
	touch $@

.venv-web/node: $(WEB)/package.json $(WEB)/package-lock.json .venv-web/ready
	cp $(WEB)/package*.json .venv-web
	cd .venv-web && $(NPM)
	touch $@

.venv-tonic/fetched: $(TONIC)/Cargo.toml
	mkdir -p .venv-tonic
	$(CARGO) fetch -q --manifest-path $<
	touch $@

# What was fetched compiles, or the run fails: it is built from our own protos.
.venv-tonic/installed: .venv-tonic/fetched $(wildcard $(TONIC)/*.rs $(TONIC)/src/*.rs protos/orbit/*/*.proto)
	$(CARGO) build -q --offline --manifest-path $(TONIC)/Cargo.toml
	touch $@

.venv/installed .venv-full/installed: %/installed: %/ready dist/wheel
	$*/bin/python -m pip --disable-pip-version-check install -q --no-deps --force-reinstall dist/*.whl
	touch $@
