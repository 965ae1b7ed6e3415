# A fresh machine needs Python 3.11 or newer, make and the package index: `make demo` and `make test` do the rest.
PYTHON ?= $(shell for p in python3 python3.14 python3.13 python3.12 python3.11; do \
  $$p -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && { echo $$p; break; }; done)
VENV := .venv
BIN := $(VENV)/bin
# Written last: an environment without it was interrupted while it was made, and is made again.
READY := $(VENV)/.ready
PIP := $(BIN)/python -m pip -qq --disable-pip-version-check
SOURCES := .
SEEDS ?= 1000
LOCKED := --universal --generate-hashes --python-version 3.11 --quiet --custom-compile-command "make lock"

.PHONY: venv prepare demo test test-ci test-all bench agents applications chaos generate simulate mutations check lint docs format lock clean help
.DEFAULT_GOAL := help

help: ## this list
	@sed -n 's/^\([a-z-]*\):.*## /  make \1\t/p' $(MAKEFILE_LIST) | expand -t 18

demo: $(READY) ## kill an agent in the middle of its work and watch the task finish (about a minute)
	@$(BIN)/python -m examples.demo $(ARGS)

test: $(READY) ## the quick suites: unit tests, the SQLite store and a few real kills (about two minutes)
	@$(BIN)/python -m tests.suites --quick

test-ci: $(READY) ## the tests in tests/ci.txt, which CI runs after make test (about twenty minutes)
	@$(BIN)/python -m tests.suites --ci $(ARGS)

test-all: $(READY) ## all suites, with their matrices (about 100 minutes); ARGS="hosts chaos" runs only these
	@$(BIN)/python -m tests.suites $(ARGS)

venv: $(READY) ## only the environment, .venv

prepare: $(READY) ## install and build now what the slow suites would on first use; ARGS="images ci" suffices for CI
	@nice -n 19 $(BIN)/python -m tests.prepare $(ARGS)

bench: $(READY) ## measure on this machine, beside the direct agent; ARGS=--quick takes a minute, ARGS="--against COMMIT" twenty
	@$(BIN)/python -m benchmarks$(if $(filter --against% --rows,$(ARGS)),.compare) $(ARGS)

agents: $(READY) ## kill the published agents and coding agents at every step (over an hour)
	@$(BIN)/python -m tests.suites agents

applications: $(READY) ## kill whole applications in every model call and tool; ARGS="agentlings --way kill --at tool2"
	@$(BIN)/python -m tests.applications $(ARGS)

chaos: $(READY) ## a minute of dying hosts under twenty clients, judged; ARGS="--net --minutes 30 --seed 7"
	@$(BIN)/dhp-sidecar chaos $(ARGS)

generate: $(READY) ## generated programs, alone and under the sidecar; ARGS="node --minutes 60 --seed 7 --quarter-core"
	@$(BIN)/python -m tests.generator $(or $(ARGS),python)

simulate: $(READY) ## SEEDS=1000 worlds whose every fault follows from a seed; ARGS="--first 5000 --workers 1"
	@$(BIN)/python -m tests.simulation.simulate --seeds $(SEEDS) $(ARGS)

mutations: $(READY) ## break each rule on purpose and see which checker notices; ARGS='--only pre-vote'
	@$(BIN)/python -m tests.simulation.mutations $(ARGS)

check: lint test-all ## format, lint, types, import contracts, every suite

lint: docs ## format, lint, types, import contracts and the manual's links; changes no source
	@$(BIN)/ruff format --quiet --check $(SOURCES) || { echo "format: run 'make format'"; exit 1; }
	@$(BIN)/ruff check --quiet $(SOURCES)
	@$(BIN)/mypy --no-error-summary
	@$(BIN)/lint-imports --no-logo > $(VENV)/lint-imports.log || { cat $(VENV)/lint-imports.log; exit 1; }
	@$(BIN)/python -m tests.javascript.check
	@echo "lint: format, style, types and import contracts hold"

docs: $(READY) ## build the manual as a site in build/site; fails on a broken link
	@$(BIN)/zensical build --clean --strict > $(VENV)/docs.log 2>&1 || { cat $(VENV)/docs.log; exit 1; }

format: $(READY) ## write the sources as the formatter wants them, and what pages draw from tables
	@$(BIN)/ruff format $(SOURCES)
	@$(BIN)/ruff check --fix $(SOURCES)
	@$(BIN)/python -m tests.architecture.options_table
	@$(BIN)/python -m tests.architecture.drawings

lock: $(READY) ## write the lock files from pyproject.toml; newer releases with ARGS=--upgrade
	@$(PIP) install 'uv>=0.9'
	@$(BIN)/uv pip compile pyproject.toml --all-extras --group dev $(LOCKED) $(ARGS) -o requirements.lock
	@$(BIN)/uv pip compile pyproject.toml --all-extras -c requirements.lock $(LOCKED) $(ARGS) -o requirements-runtime.lock

clean: ## remove what was made: environment, caches, coverage
	@rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache .cache .coverage* dist build
	@find . -name __pycache__ -type d -not -path './.git/*' -prune -exec rm -rf {} +

$(READY): requirements.lock pyproject.toml
	@test -n "$(PYTHON)" || { echo "Python 3.11 or newer is needed; none was found. Say make PYTHON=/path/to/python3"; exit 1; }
	@echo "making $(VENV) with $$($(PYTHON) -V) from requirements.lock (once, about a minute) ..."
	@rm -rf $(VENV)
	@$(PYTHON) -m venv $(VENV)
	@$(PIP) install --require-hashes --no-deps --no-compile -r requirements.lock
	@# pip compiles on one core. Like pip, ignore the files that are not valid in this version of Python.
	@$(BIN)/python -W ignore -m compileall -qq -j 0 $(VENV)/lib bridge sidecar || true
	@$(PIP) install --no-deps --no-build-isolation -e .
	@touch $(READY)
