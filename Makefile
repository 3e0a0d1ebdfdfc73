# Each target installs what it needs, in pinned versions. docs/internals/testing.md describes the environments.
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

SCRIPTS := $(if $(filter Windows_NT,$(OS)),Scripts,bin)
PURE := .venv/$(SCRIPTS)
BIN := .venv-full/$(SCRIPTS)
# Otherwise each worker and subprocess would compile the sources again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help help-all demo gen test transports lint types docs record clean

describe = sed -n -e 's/^\#\# //p' -e 's/^\([a-z%-]*\):.*\#\# /  \1	/p' $(1) | sed 's/%/NAME/' | expand -t $(2)

help:
	@$(call describe,Makefile,14)
	@echo "make help-all also lists the longer checks, measurements and maintenance."

help-all:
	@$(call describe,$(MAKEFILE_LIST),23)

## Everyday targets:

demo: .venv/installed ## run three nodes under load, destroy the leader's disk, restart all nodes and audit the payments
	$(PURE)/python scripts/demo.py

gen: .venv/ready ## regenerate the code from the protos
	$(PURE)/python scripts/gen.py

test: $(if $(TESTS),.venv-full/installed,.venv/installed) ## run the quick tests, or with TESTS=path all tests there
	$(if $(TESTS),$(BIN)/pytest -q $(TESTS),$(PURE)/python scripts/quick_tests.py $(QUICK))

transports: .venv-full/installed ## test the four transports and the pool, on both event loops
	$(BIN)/pytest $(PARALLEL) --transports -m 'not stress and not timed and not release'

lint: .venv-full/installed ## check style and import layers
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache

types: .venv-full/group-integrations node-tools ## run mypy and pyright
	$(BIN)/mypy
	@if [ -e .tools/node/installed ]; then .tools/node/node_modules/.bin/pyright; fi

docs: .venv-full/group-docs ## build the documentation into site/
	$(BIN)/python -m sphinx -b html -W --keep-going -q docs site
	@echo "Open site/index.html"

record: .venv-full/installed ## rewrite the baselines: reference tables, golden files and Raft transcripts
	$(BIN)/pytest -q --record $(addprefix tests/,docs/test_tables.py \
		compiler/test_messages.py compiler/test_services.py transports/raft/test_transcripts.py)

clean: ## remove environments and build output
	rm -rf .venv .venv-* .tools .conformance dist site .mypy_cache .pytest_cache .ruff_cache .hypothesis $(TONIC)/Cargo.lock \
		$(addprefix docs/reference/,api changelog.md vulnerabilities.md)

include $(addprefix scripts/make/,environments.mk checks.mk maintenance.mk)
