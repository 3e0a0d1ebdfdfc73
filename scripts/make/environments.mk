# The virtual environments and tools that other targets install, all inside the checkout, apart from build caches.

PIP := $(PURE)/python -m pip --disable-pip-version-check
PINS := -c constraints.txt -c tests/constraints.txt
LIST_SOURCES := find orbit_net -name __pycache__ -prune -o -type f -print | sort
SOURCES := $(shell $(LIST_SOURCES))
# A removed file leaves no newer one behind, so dist/wheel records the list.
IF_REMOVED := $(shell $(LIST_SOURCES) | cmp -s - dist/wheel || echo stale-wheel)
WINDOWS := .tools/windows
# What trio, pytest and zoneinfo also need on Windows. cffi is compiled.
WINDOWS_PACKAGES := cffi pycparser colorama==0.4.6 tzdata
TONIC := tests/interop/tonic
NEWEST_TONIC := .tools/tonic-newest
NPM := npm ci --silent --no-audit --no-fund --ignore-scripts --fetch-retries=1 --fetch-timeout=20000
# Outside the checkout, so that a fresh clone does not compile tonic's dependencies again.
CARGO_CACHE := $${XDG_CACHE_HOME:-$$HOME/.cache}/orbit_net/tonic
CARGO := CARGO_NET_RETRY=1 CARGO_HTTP_TIMEOUT=20 CARGO_TARGET_DIR="$(CARGO_CACHE)" cargo
# Skips a check whose program is missing, except in CI.
without = echo "not available here: $(1)"; test -z "$$CI"

# pip prefers compiled wheels, and only its download command can be restricted to pure ones.
DOWNLOAD_PURE := $(PIP) download -q --only-binary=:all: --platform=any --implementation=py --abi=none --no-deps -r constraints.txt
# An environment has absolute paths to its checkout and its interpreter. So .venv/ready records the checkout's path,
# and the other environments are rebuilt whenever .venv is.
IF_STALE := $(shell [ "$$(pwd -P)" = "$$(cat .venv/ready 2> /dev/null)" ] && [ -x $(PURE)/python ] || echo stale-environment)

.PHONY: stale-environment stale-wheel node-tools go-programs tonic-peer tonic-newest

# The compiled tests hold their former paths too.
stale-environment:
	@if [ -e .venv/ready ]; then echo "Rebuilding .venv: it is from another folder, or its Python is gone."; fi
	@find tests -name __pycache__ -prune -exec rm -rf {} +

.venv/ready: constraints.txt $(IF_STALE)
	@echo "Installing pure wheels into .venv (once; make clean removes it)."
	@python=$$(sh scripts/find_python.sh main) && "$$python" -m venv --clear .venv
	$(DOWNLOAD_PURE) -d .venv/wheels
	$(PIP) install -q --no-compile --no-index --no-deps .venv/wheels/*.whl
	$(if $(filter Windows_NT,$(OS)),$(PIP) install -q $(PINS) $(WINDOWS_PACKAGES))
	rm -r .venv/wheels
	pwd -P > $@

.tools/wheels/ready: .venv/ready
	rm -rf $(@D)
	$(DOWNLOAD_PURE) -d $(@D)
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

.tools/betterproto1/installed: .venv/ready pyproject.toml
	rm -rf $(@D)
	$(PIP) install -q --no-compile --no-deps --target $(@D) --group betterproto1
	touch $@

dist/wheel: .venv/ready pyproject.toml README.md LICENSE $(SOURCES) $(IF_REMOVED)
	rm -rf dist
	$(PURE)/python -m hatchling build -t wheel
	$(LIST_SOURCES) > $@

# Installed as by a user: with --find-links, pip prefers the stand-in wheel to grpcio. The sources contain test suites.
.venv-sdks/ready: constraints.txt tests/constraints.txt .venv/ready | .venv/installed dist/wheel
	$(PURE)/python -m venv --clear --without-pip .venv-sdks
	$(PURE)/orbit-net grpcio-wheel --out .venv-sdks/wheels
	grep -hv '^grpcio==' $(filter %.txt,$^) > .venv-sdks/pins
	$(PIP) --python .venv-sdks install -q --no-compile -c .venv-sdks/pins --find-links .venv-sdks/wheels --group sdks dist/*.whl
	$(PIP) download -q --no-deps $(PINS) -d .venv-sdks/sources --no-binary aetcd,google-api-core aetcd google-api-core
	touch $@

.venv-sdks/installed: .venv-sdks/ready dist/wheel
	$(PURE)/orbit-net grpcio-wheel --out .venv-sdks/wheels
	$(PIP) --python .venv-sdks install -q --no-deps --force-reinstall dist/*.whl .venv-sdks/wheels/*.whl
	$(PIP) --python .venv-sdks check
	touch $@

.venv-grpclib/ready: tests/grpclib_sdks/constraints.txt .venv/ready
	$(PURE)/python -m venv --clear --without-pip .venv-grpclib
	$(PIP) --python .venv-grpclib install -q --no-compile --no-deps -r $<
	touch $@

# cloudvision's client has syntax of Python 3.12.
.venv-arista/ready: tests/grpclib_sdks/constraints-arista.txt .venv/ready
	python=$$(sh scripts/find_python.sh 3.12) && "$$python" -m venv --clear --without-pip .venv-arista
	$(PIP) --python .venv-arista install -q --no-compile --no-deps -r $<
	touch $@

# The check proves that our requirements can be met beside theirs.
.venv-grpclib/installed .venv-arista/installed: %/installed: %/ready dist/wheel
	$(PIP) --python $* install -q --no-compile --no-deps --force-reinstall dist/*.whl
	$(PIP) --python $* check
	touch $@

.venv-web/ready: tests/web_clients/constraints.txt .venv/ready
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
	CONDA_OVERRIDE_WIN=10 micromamba create -y -q -p "$$PWD/$(WINDOWS)/python" --platform win-64 \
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

tonic-peer:
	@if $(MAKE) -s .tools/tonic/fetched 2> /dev/null; then $(MAKE) -s .tools/tonic/installed; \
	else $(call without,tonic (needs cargo and its registry)); fi

.tools/tonic/fetched: $(TONIC)/Cargo.toml
	mkdir -p $(@D)
	$(CARGO) fetch -q --manifest-path $<
	touch $@

# A separate step, so that a compile error is not taken for a missing registry.
.tools/tonic/installed: .tools/tonic/fetched $(wildcard $(TONIC)/*.rs $(TONIC)/*.proto $(TONIC)/src/*.rs protos/orbit/*/*.proto)
	$(CARGO) clean -q --offline --manifest-path $(TONIC)/Cargo.toml --package orbit-peer # it may be another checkout's
	$(CARGO) build -q --offline --manifest-path $(TONIC)/Cargo.toml
	cp "$(CARGO_CACHE)/debug/orbit-peer" $(@D)
	touch $@

# Builds a copy of the peer without its pins: tonic and prost may take a new major version, and tonic chooses h2.
# The copy is as deep in the checkout as the original, so that it finds the protos.
tonic-newest: .venv-full/installed ## run the tonic tests against the newest tonic and h2
	rm -rf $(NEWEST_TONIC)
	mkdir -p $(NEWEST_TONIC)/source
	cp -R $(TONIC)/build.rs $(TONIC)/*.proto $(TONIC)/src $(NEWEST_TONIC)/source
	sed -E -e '/^(h2|rust-version) /d' -e '/^(tonic|prost|protox)/s/"=/">=/' -e 's/"=/"/' -e 's/"orbit-peer"/"newest-peer"/' \
		$(TONIC)/Cargo.toml > $(NEWEST_TONIC)/source/Cargo.toml
	$(CARGO) build -q --manifest-path $(NEWEST_TONIC)/source/Cargo.toml
	@$(CARGO) tree -q --manifest-path $(NEWEST_TONIC)/source/Cargo.toml --depth 0 -p tonic -p hyper -p h2
	cp "$(CARGO_CACHE)/debug/newest-peer" $(NEWEST_TONIC)/orbit-peer
	TEST_ORBIT_NET_TONIC=$(NEWEST_TONIC) $(BIN)/pytest -q tests/interop/test_tonic*.py
