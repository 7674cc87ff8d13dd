# Every target runs from .venv, and first installs the packages that it needs there.
SHELL := /bin/sh
.DEFAULT_GOAL := help
.PHONY: help venv upgrade check test test-fast test-slow docs docs-serve bench bench-rivals demo explore shops up soak fuzz mutants mutate-raft stock formats clean

.PHONY: api budget test-lowest test-pythons test-supervisors release-check

BIN := .venv/bin
RIVALS := build/rivals
RUNTIME_ENV := .venv/.installed-runtime
TEST_ENV := .venv/.installed-test
SOAK_S ?= 600
FUZZ_S ?= 60
FUZZ_TARGETS ?= frames commands wal snapshot backup
# The paths that mypy checks. By default, it checks all that pyproject.toml lists.
MYPY_PATHS ?=
# Use one more process than there are cores, because tests of real peers mostly wait.
JOBS ?= $(shell expr $$(nproc 2>/dev/null || echo 2) + 1)
TESTS = $(BIN)/python -m pytest -n $(JOBS) --dist loadgroup --no-loadscope-reorder
SUDO = $(if $(filter 0,$(shell id -u)),,sudo)
MKDOCS = PATH="$(CURDIR)/$(BIN):$$PATH" NO_MKDOCS_2_WARNING=1 mkdocs

# The tests start hundreds of interpreters. Many containers disable bytecode caching, which doubles their startup time.
export PYTHONDONTWRITEBYTECODE :=

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' Makefile | expand -t 20

venv: .venv/.installed ## install the full development environment (PYTHON=... selects the interpreter)

.venv/.installed: pyproject.toml .ci/venv .ci/constraints.txt
	@PYTHON="$(PYTHON)" .ci/venv

$(RUNTIME_ENV) $(TEST_ENV): .venv/.installed-%: pyproject.toml .ci/venv .ci/constraints.txt
	@PYTHON="$(PYTHON)" .ci/venv $*

upgrade: ## recreate .venv with the newest allowed versions and pin them
	@PYTHON="$(PYTHON)" .ci/pin

check: $(TEST_ENV) ## run lint, type checks and import contracts
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --check --quiet .
	@$(BIN)/lint-imports --no-logo & layers=$$!; $(BIN)/mypy --no-error-summary $(MYPY_PATHS); types=$$?; wait $$layers && exit $$types

test: $(TEST_ENV) ## run the package's checks and the fast tests (AREA=workflows runs the tests of one area instead)
ifdef AREA
	@$(MAKE) --no-print-directory venv
	@$(TESTS) -m "not real_peers and not soak" tests/$(AREA)
else
	@$(MAKE) --no-print-directory -j2 check test-fast MYPY_PATHS=quorate
endif

test-fast: $(TEST_ENV)
	@$(TESTS) -m "not slow and not soak" --hypothesis-profile=quick

test-slow: venv ## run the remaining tests, variants, seeds and examples, mutants, multi-process tests and runbooks
	@$(TESTS) -m "slow and not soak or hypothesis and not soak" $(ARGS)

docs: venv ## build the documentation site into build/site; warnings are errors
	@$(MKDOCS) build

docs-serve: venv ## serve the documentation site locally
	@$(MKDOCS) serve

bench: venv ## run the benchmarks
	@$(BIN)/python -m bench

bench-rivals: $(RIVALS)/.installed ## compare Quorate with Celery, Dramatiq, DBOS and Restate (ARGS=--help lists the options)
	@redis=$$(.ci/redis) && postgres=$$(.ci/postgres) && restate=$$(.ci/restate) && \
		PATH="$$restate:$$PATH:$$redis" QUORATE_TEST_POSTGRES_BIN=$$postgres exec $(RIVALS)/bin/python -m bench.rivals $(ARGS)

# The rivals run from this environment. It is separate because Celery's pins conflict with the development tools.
$(RIVALS)/.installed: .venv/.installed bench/rivals/requirements.txt
	@$(BIN)/python -m venv --clear $(RIVALS)
	@$(RIVALS)/bin/python -m pip install --quiet --disable-pip-version-check --use-pep517 --constraint .ci/constraints.txt --editable .
	@$(RIVALS)/bin/python -m pip install --quiet --disable-pip-version-check --requirement bench/rivals/requirements.txt
	@touch $@

demo: $(RUNTIME_ENV) ## process 1,000 orders while peers fail, then audit the results
	@$(BIN)/python -m examples.orders

explore: $(RUNTIME_ENV) ## run the demo's cluster under a light load until Ctrl-C, to explore the dashboard
	@$(BIN)/python -m examples.orders --explore

shops: $(RUNTIME_ENV) ## run two shops and a head office as three shards, cut the WAN and check the orders
	@$(BIN)/python -m examples.shops

up: $(RUNTIME_ENV) ## start the three peers of cluster.example.yaml on this machine
	@$(BIN)/quorate up cluster.example.yaml

soak: venv ## fuzz and simulate new seeds, check new workflow programs and repeat all tests, for about SOAK_S seconds each
	@$(BIN)/python -m tests.consensus.fsm.fuzzer --soak --seconds $(SOAK_S) --jobs $(JOBS)
	@$(BIN)/python -m tests.netsim.soak --seconds $(SOAK_S)
	@$(BIN)/python -m tests.workflows.generated --programs $$(( 2 * $(SOAK_S) )) --jobs $(JOBS)
	@end=$$(( $$(date +%s) + $(SOAK_S) )); \
	while [ "$$(date +%s)" -lt "$$end" ]; do $(TESTS) -x -q --hypothesis-profile=soak || exit 1; done

fuzz: venv ## install atheris and run each of FUZZ_TARGETS for FUZZ_S seconds
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check --constraint .ci/constraints.txt atheris
	@for target in $(FUZZ_TARGETS); do $(BIN)/python -m tests.fuzz $$target -max_total_time=$(FUZZ_S) || exit 1; done

mutants: venv ## check that the simulator catches every registered mutant (ARGS=--help lists the options)
	@$(BIN)/python -m tests.mutation $(ARGS)

mutate-raft: .venv/.mutation-installed ## test generated mutants of consensus/raft (ARGS=--help lists the options)
	@$(BIN)/python -m tests.mutation.generated $(ARGS)

.venv/.mutation-installed: .venv/.installed
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check --constraint .ci/constraints.txt --editable '.[mutation]'
	@touch $@

stock: venv ## compare unmodified PySyncObj with Quorate on the same simulator seeds
	@$(BIN)/python -m tests.netsim.stock --seeds 100

formats: $(TEST_ENV) ## record new logs as test fixtures; with RELEASE=x.y.z, record all file formats of a release
	@$(BIN)/python -m tests.formats $(RELEASE) $(ARGS)

test-lowest: venv ## test the lowest declared version of each dependency, and old versions of pytest and SQLAlchemy
	@$(BIN)/python -m tests.release.matrix --jobs $(JOBS) lowest

test-pythons: venv ## run the workflow, interruption and client tests on the other supported Pythons (PYTHONS=... selects them)
	@$(BIN)/python -m tests.release.matrix --jobs $(JOBS) pythons $(PYTHONS)

test-supervisors: venv ## follow the deployment guides under systemd, Docker and Kubernetes; this needs root privileges
	@$(BIN)/python -m tests.supervisors.kubernetes
	@$(SUDO) .ci/debian-root
	@$(SUDO) $(BIN)/python -B -m pytest -p no:cacheprovider --timeout=2400 tests/supervisors $(ARGS)

release-check: venv ## check the release checklist and build the distributions; before a release, pass TAG=vx.y.z
	@$(BIN)/python -m tests.release.checklist --tag "$(TAG)"

api: venv ## record the names and signatures of the public Python API
	@$(BIN)/python -m tests.release.public_api

budget: $(TEST_ENV) ## record the cost budget, which limits the work that a task needs
	@$(BIN)/python -m tests.costs

clean: ## remove caches and build output, but keep .venv and data directories
	@rm -rf build dist .import_linter_cache .mypy_cache .pytest_cache .ruff_cache .hypothesis
	@find . -path ./.venv -prune -o -name __pycache__ -type d -exec rm -rf {} +
