# The checks beyond make test. docs/internals/testing.md says when to run which.

# One more than the cores of a small machine, because many tests wait for a timer or a process.
JOBS ?= 3
PARALLEL = -q -n $(JOBS) --dist worksteal
SEED ?= 1
OLDEST_PYTHON := 3.11.0
NEWEST_PYTHON := 3.15

# SHORT=1 selects the shorter runs of the gate and the release check: $(call pick,SHORT,FULL).
pick = $(if $(SHORT),$(1),$(2))
# Runs third-party code in a network namespace that has only loopback. LOGNAME gives pytest a temporary folder of
# its own there, since it could not clean up the files that other users own in the usual one.
isolated = LOGNAME=$$(id -un)-isolated sh scripts/loopback_only.sh $(1); status=$$?; \
	if [ $$status = 69 ]; then $(call without,a network namespace); else exit $$status; fi

# The tests that depend on the interpreter.
UNIT := -m 'not once and not stress' --ignore-glob='tests/releases/test_*_upgrade.py' \
	$(addprefix --ignore=tests/,compiler grpclib_api docs interop telemetry tools system/chaos system/conformance) \
	$(addprefix --ignore=tests/,transports/auth orbit_node/etcd orbit_node/keyspace orbit_node/node)
# The tests that PyPy's garbage collector, JIT, sockets or TLS can affect.
UNIT_pypy := -m 'not stress and (jit or not once)' $(addprefix tests/transports/,streams model raft) \
	$(addprefix tests/orbit_node/,durable hosting routing) tests/actors/classes $(wildcard tests/orbit_node/test_*.py) \
	$(addprefix tests/rpc/,client codec http2 server transport sync/test_interruptions.py)
THREADS := $(addprefix tests/,system/test_threads.py system/test_host_loop.py rpc/server/test_serve_threads.py \
	rpc/server/test_blocking_handlers.py rpc/sync/test_calls.py rpc/sync/test_loop_threads.py)
MUTANTS := tests/system/simulation tests/transports/wal/test_mutations.py
COSTS := tests/system/chaos tests/rpc/codec
KILLS := tests/transports/raft tests/transports/transactions
# Collecting only the files with a mark spares each worker the import of the whole suite.
marked = $(sort $(shell grep -rl --include='test_*.py' 'mark\.$(1)' tests))
FLOODS = $(filter-out $(addsuffix %,tests/interop/ $(COSTS) $(MUTANTS) $(KILLS)),$(call marked,stress))
# The tests of threads, signals and cancellation, which a new Python or anyio breaks first.
CONCURRENCY := $(THREADS) $(addprefix tests/,base/aio orbit_node/stores/test_closing.py) \
	$(addprefix tests/rpc/server/test_,cancellation.py cancelled_work.py default_signals.py fork.py signals.py stop_signals.py) \
	$(addprefix tests/rpc/sync/test_,exit.py fork_without_hooks.py interruptions.py) \
	$(addprefix tests/rpc/client/test_,call_credentials.py cancellation.py)
# The tests of sockets, lost connections and streams. The others use memory or virtual time, or differ little by loop.
ON_UVLOOP := $(addprefix tests/rpc/,habits/test_receiving.py habits/test_resets.py habits/test_sending.py \
	transport/security/test_tls.py transport/sockets transport/test_write_at_once.py) \
	-m 'not stress and not timed and not release'
ADAPTER := tests/interop/test_adapter.py
WEB_CHANNEL := $(addprefix tests/web_clients/,test_servers.py test_pyodide.py)
WINDOWS_SHORT := tests/system/test_windows.py tests/docs/test_readme.py tests/rpc/sync/test_exit.py \
	tests/transports/wal/test_files.py \
	$(addprefix tests/rpc/transport/,sockets/test_socket_stream.py sockets/test_loss.py security/test_tls.py) \
	-k 'not (600 and trio or every_module)'

.PHONY: release-check generated portable readme-newest slow release-tier kills postgres floods costs timed mutants wallets \
	silence threads eager uvloop pure interop proxies grpcio-pure grpcio grpclib grpcio-suite conformance connect-conformance \
	web-clients manual-layout web-channel windows hosts oldest

## Longer checks (SHORT=1 shortens them, as the gate and the release check do):

release-check: .venv/ready ## run the checks that the gate leaves out, as root after .ci/install: PARTS="name…" FULL=1
	CI=true $(PURE)/python scripts/checks.py release $(PARTS) $(if $(FULL),--full)

GENERATED := orbit_net/proto $(wildcard docs/examples/*/generated) tests/support/everything
generated: ## after make gen, check that the generated code is committed
	@[ -z "$$(git status --porcelain -- $(GENERATED))" ] || { \
		git status --short -- $(GENERATED); git --no-pager diff -- $(GENERATED); \
		echo "generated code is out of date: run 'make gen' and commit the result"; exit 1; }

in_fresh_copy = sh scripts/readme.sh $(1); status=$$?; \
	if [ $$status = 69 ]; then $(call without,that version of Python); else exit $$status; fi

readme-%: ## run the README's commands in a fresh copy, as an ordinary user, on Python 3.11, 3.12, 3.13, 3.14 or 3.15
	@$(call in_fresh_copy,$* 'make gen && make test && make demo')

readme-newest: .venv/ready ## run make gen test, and the tests of concurrency, on the newest Python with the newest dependencies
	@$(call in_fresh_copy,--newest $(NEWEST_PYTHON) 'make gen && make test; quick=$$?; \
		$(PIP) install -q -c tests/constraints.txt --group uvloop && \
		$(PURE)/pytest $(PARALLEL) --tier=slow $(CONCURRENCY) && exit $$quick')

portable: .tools/wheels/ready ## run the README's commands without root, IPv6, /proc, GNU tools and more; needs root: ON=3.13
	@sh scripts/portable.sh $(or $(ON),3.13) .tools/wheels $(QUICK); status=$$?; \
	if [ $$status = 69 ]; then $(call without,root with BusyBox and micromamba); else exit $$status; fi

slow: .venv/installed .venv-full/group-integrations node-tools tonic-peer ## run the slow tier
	$(call pick,,TEST_ORBIT_NET_INVOCATIONS=100000) $(BIN)/pytest $(PARALLEL) --tier=slow --list-quick=.venv-full/quick-cases \
		--ignore=$(ADAPTER) --durations=20
	@# Each case runs exactly once only if both environments agree on the quick tier.
	$(PURE)/pytest -qqq --collect-only --tier=quick --list-quick=.venv/quick-cases | sed "/: [0-9]*$$/d"
	diff .venv/quick-cases .venv-full/quick-cases

release-tier: .venv-full/group-integrations .tools/datadog/installed .tools/betterproto1/installed node-tools go-programs ## run the release tier, without interop, stress and timed tests
	$(call pick,,TEST_ORBIT_NET_INVOCATIONS=100000) $(BIN)/pytest $(PARALLEL) --tier=release --ignore=tests/interop \
		-m 'not stress and not timed' --durations=20 $(call pick,--one-loop='^tests/(actors|node|orbit_node|transports)/')

kills: .venv-full/installed ## run the stress tests of Raft and transactions: killed processes and reference cycles
	$(BIN)/pytest $(PARALLEL) -n 2 -m stress $(KILLS) $(call pick,-k 'not trio')

# The newest PostgreSQL of conda-forge. Its server does not run as root, so it is installed where any user can read it.
postgres: .venv-full/group-integrations ## run the table of PostgreSQL's conditions on the installed and on the newest version
	$(BIN)/pytest $(PARALLEL) -m 'not timed' tests/transports/postgres $(call pick,-k 'not trio')
	command -v micromamba > /dev/null || { $(call without,micromamba); exit; }; \
	newest=$$(mktemp -d) && trap 'rm -rf "$$newest"' EXIT && chmod 755 "$$newest" && \
	micromamba create -y -q -p "$$newest/env" -c conda-forge postgresql && "$$newest/env/bin/postgres" --version && \
	POSTGRES_BIN="$$newest/env/bin" $(BIN)/pytest $(PARALLEL) -m 'not timed' tests/transports/postgres \
		tests/transports/transactions/replicas/test_operating.py $(call pick,-k 'not trio')

floods: .venv-full/installed ## run the stress tests with thousands of calls and connections
	$(BIN)/pytest $(PARALLEL) -n 2 -m stress $(FLOODS) $(call pick,-k 'not trio')

costs: .venv-full/installed ## check the CPU time and memory that hostile input costs
	$(BIN)/pytest -q -m stress $(COSTS) $(call pick,-k 'not long_crowd and not (crowd_without and rows)')

timed: .venv-full/installed ## run the other tests that have a bound on CPU time or real time
	$(BIN)/pytest -q -m timed $(call marked,timed)

mutants: .venv-full/installed ## check that the simulations and crash tests find each injected bug
	$(BIN)/pytest $(PARALLEL) -n 2 -m stress $(MUTANTS)

sim-raft: LENGTH = --steps $(or $(STEPS),$(call pick,500000,1000000))
sim-tx: LENGTH = --runs $(or $(RUNS),50)
sim-replicas: LENGTH = --runs $(or $(RUNS),50)
sim-group sim-calls: LENGTH = --runs $(or $(RUNS),40)
sim-actors: LENGTH = --runs $(or $(RUNS),6)
sim-%: .venv-full/installed ## simulate raft (STEPS=n), tx, replicas, group, calls or actors (RUNS=n) under faults: SEED=n or SEED=fresh
	$(BIN)/python scripts/simulate.py $* --seed $(SEED) $(LENGTH)

wallets: .venv-full/installed ## check 1,000 durable wallets under faults, on each state store and both loops: SEED=n
	$(BIN)/python scripts/chaos --seed $(SEED) $(call pick,--loop trio) \
		$(addprefix wallets-,sqlite keyspace group $(call pick,outages-short,etcd postgres failover outages overload overload-postgres))

# The runs mostly wait, so two run at a time.
silence: .venv-full/installed ## check the recovery from faults that close no connection, as root on Linux: FAULTS="name…" SEED=n
	$(BIN)/python scripts/chaos --seed $(SEED) --jobs 2 $(addprefix --fault ,$(FAULTS)) \
		$(call pick,--loop asyncio silence-keyspace-short silence-etcd-short,silence-keyspace silence-etcd)

# Plain assertions save a tenth of the time; the main interpreter explains a failure better.
python-%: .venv-full/installed dist/wheel ## test the wheel on 3.12 (with the oldest dependencies), 3.13, 3.14, 3.14t, 3.15 or pypy: TESTS=path
	@python=$$(sh scripts/find_python.sh $*) || { $(call without,Python $*); exit; }; set -ex; \
	sh scripts/venv.sh $(BIN)/python dist/*.whl $* "$$python"; \
	.venv-$*/bin/pytest $(PARALLEL) --assert=plain $(or $(TESTS),$(UNIT_$*),$(UNIT)) $(call pick,--tier=quick --all-folders $(SAMPLE_$*)); \
	$(if $(SHORT)$(TESTS),,TEST_ORBIT_NET_ADAPTER_PYTHON=.venv-$*/bin/python $(BIN)/pytest -q $(ADAPTER); .venv-$*/bin/python scripts/demo.py; \
		.venv-$*/bin/pytest -q tests/orbit_node/node/test_failover.py -k raft)
SAMPLE_3.12 := --sample=4
SAMPLE_3.13 := --sample=4
SAMPLE_3.14 := --sample=4
SAMPLE_3.14t := --sample=5
SAMPLE_3.15 := --sample=5
SAMPLE_pypy := --sample=12

# The tests marked slow use protoc and other peers, whose pinned versions need a newer protobuf.
# The oldest typer imports names that the newest click deprecates.
oldest: .venv/ready ## test the compiler and the command line on the oldest Python, with the oldest dependencies
	@python=$$(sh scripts/find_python.sh $(OLDEST_PYTHON)) || { $(call without,Python $(OLDEST_PYTHON)); exit; }; set -ex; \
	"$$python" -m venv --without-pip .venv-oldest; \
	$(PURE)/python scripts/oldest.py trio compiler cli > .venv-oldest/pins; \
	$(PIP) --python .venv-oldest install -q --no-compile -c .venv-oldest/pins --group pure --editable '.[cli]'; \
	.venv-oldest/bin/pytest -q -W "ignore:'click.:DeprecationWarning" \
		-m 'not slow and not release and not stress and not timed' tests/compiler tests/tools/cli

threads: dist/wheel ## run the tests of threads on free-threaded Python
	$(MAKE) -o dist/wheel python-3.14t SHORT= TESTS="-m 'not stress' $(THREADS)"

eager: .venv/ready ## run the quick tests on asyncio under its eager task factory, with Python 3.12
	@python=$$(sh scripts/find_python.sh 3.12) || { $(call without,Python 3.12); exit; }; set -ex; \
	"$$python" -m venv --without-pip .venv-eager; \
	$(PIP) --python .venv-eager install -q --no-compile --no-deps -r constraints.txt; \
	$(PIP) --python .venv-eager install -q --no-deps --no-build-isolation --editable .; \
	.venv-eager/bin/python -m pytest -q -p support.eager --tier=quick --all-folders -k asyncio $(call pick,--sample=3)

uvloop: .venv-full/installed ## run the tests of sockets, lost connections and streams on uvloop
	$(BIN)/pytest -q -p support.on_uvloop $(ON_UVLOOP)

pure: .venv/installed dist/wheel ## check that the built wheel, and the environment of make test, need no compiled code
	$(PURE)/python scripts/pure dist/*.whl .venv

interop: .venv-full/group-integrations node-tools go-programs tonic-peer ## test against other gRPC implementations
	$(BIN)/pytest $(PARALLEL) tests/interop --ignore=$(ADAPTER)

proxies: .venv-full/installed ## test the manual's configurations of HAProxy, Caddy and nginx
	@$(call isolated,$(BIN)/pytest -q tests/interop/proxies)

grpcio-pure: ## run make grpcio with pure-Python protobuf behind our codec
	PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python ORBIT_NET_PB2_CODEC=always $(MAKE) grpcio $(call pick,-o grpcio-suite)

grpcio-suite: .venv-full/installed .venv-sdks/installed
	$(BIN)/python scripts/grpcio_suite

grpcio: .venv-full/installed .venv-sdks/installed grpcio-suite ## test the grpcio adapter with grpcio's own tests, SDKs and real grpcio
	@$(call isolated,.venv-sdks/bin/pytest -q tests/grpcio_sdks)
	$(BIN)/pytest -q $(ADAPTER)

grpclib: .venv-full/installed .venv-grpclib/installed ## run published packages on the grpclib adapter, with grpclib as the control
	@if sh scripts/find_python.sh 3.12 > /dev/null; then $(MAKE) -o dist/wheel .venv-arista/installed; else $(call without,Python 3.12); fi
	@$(call isolated,$(BIN)/pytest -q tests/grpclib_sdks $(call pick,-k 'not control'))

conformance: .venv-full/installed ## run the official protobuf conformance suite
	$(BIN)/python scripts/conformance

connect-conformance: .venv-full/group-integrations ## run the Connect conformance suite: server and client on both loops, and ASGI
	$(BIN)/python scripts/connect_conformance $(call pick,--loop asyncio --mode server --mode client)

web-clients: .venv-full/installed .venv-web/ready docs ## call the web example with curl, buf and Chromium, and check its OpenAPI document and the manual's layout
	@if ! $(MAKE) -s .tools/web/installed 2> /dev/null; then $(call without,the web clients (need npm and its registry)); exit; fi; \
	$(call isolated,$(BIN)/pytest -q tests/web_clients $(addprefix --ignore=,$(WEB_CHANNEL)))

manual-layout: .venv-full/installed docs ## only check in Chromium that no table or code block of the manual is cut off
	@if ! $(MAKE) -s .tools/web/installed 2> /dev/null; then $(call without,the web clients (need npm and its registry)); exit; fi; \
	$(call isolated,$(BIN)/pytest -q tests/web_clients/test_manual.py)

web-channel: .venv-full/group-bench dist/wheel ## test the gRPC-Web and Connect client against connect-es and connectrpc, and in Chromium
	@if ! $(MAKE) -s .tools/web/installed .tools/web/wheels; then $(call without,the web peers (need npm and its registry)); exit; fi; \
	$(call isolated,$(BIN)/pytest -q $(WEB_CHANNEL))

# The environment is new for each run, so that it has the newest versions. The packagers need the package index.
hosts: .venv-full/installed dist/wheel ## run the four transports on Qt and trio-asyncio, and as installed by Poetry, uv and PyInstaller
	$(PURE)/python -m venv --clear --without-pip .venv-hosts
	$(PIP) --python .venv-hosts install -q --group hosts dist/*.whl
	@$(call isolated,$(BIN)/pytest -q tests/hosts/test_loops.py)
	$(BIN)/pytest -q tests/hosts/test_packagers.py

windows: ## run the quick tests and the README's examples on Windows CPython under Wine: TESTS=path
	@command -v wine > /dev/null || { $(call without,Wine); exit; }; \
	command -v micromamba > /dev/null || { $(call without,micromamba); exit; }; \
	$(MAKE) -s $(WINDOWS)/ready || exit; \
	$(call isolated,sh scripts/wine.sh -m pytest $(PARALLEL) -n 2 $(or $(TESTS),--tier=windows $(call pick,$(WINDOWS_SHORT))))
