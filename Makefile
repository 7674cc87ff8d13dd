# Everything runs from .venv, which `make venv` makes and every other target asks for.
SHELL := /bin/sh
.DEFAULT_GOAL := help
.PHONY: help venv upgrade check test bench demo up soak mutants stock formats clean

BIN := .venv/bin
SOAK_S ?= 600
# One more than there are cores: the tests that start real peers run one after another, and mostly wait.
JOBS ?= $(shell expr $$(nproc 2>/dev/null || echo 2) + 1)
TESTS = $(BIN)/python -m pytest -n $(JOBS) --dist loadgroup --no-loadscope-reorder

# Tests start hundreds of interpreters. Where an environment forbids Python to keep what it compiled, as many containers
# do, each of them would compile everything again, which doubles the time of its start.
export PYTHONDONTWRITEBYTECODE :=

help: ## what can be made
	@sed -n 's/^\([a-z]*\):.*## \(.*\)/  make \1\t\2/p' Makefile | expand -t 16

venv: .venv/.installed ## the virtual environment, with Quorate in it (PYTHON=... chooses the interpreter)

.venv/.installed: pyproject.toml .ci/venv .ci/constraints.txt
	@PYTHON="$(PYTHON)" .ci/venv

upgrade: ## make .venv anew with the newest versions allowed, and pin those (then: make test)
	@PYTHON="$(PYTHON)" .ci/pin

check: venv ## style, types and layers
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --check --quiet .
	@$(BIN)/lint-imports --no-logo & layers=$$!; $(BIN)/mypy --no-error-summary; types=$$?; wait $$layers && exit $$types

test: check ## check, then all tests but those of soak, the built wheel among them (JOBS=... at a time, otherwise one more than cores)
	@$(TESTS) -m "not soak"

bench: venv ## figures, beside the machine's own limits
	@$(BIN)/python -m bench

demo: venv ## thousands of orders, a killed leader, and books that balance
	@$(BIN)/python -m examples.orders

up: venv ## the three peers of cluster.example.yaml, here
	@$(BIN)/quorate up cluster.example.yaml

soak: venv ## new seeds for SOAK_S seconds (600), crash states, then every test with fresh random examples for as long
	@$(BIN)/quorate netsim soak --seconds $(SOAK_S) --table docs/soak.json
	@end=$$(( $$(date +%s) + $(SOAK_S) )); \
	while [ "$$(date +%s)" -lt "$$end" ]; do $(TESTS) -x -q --hypothesis-profile=soak || exit 1; done

mutants: venv ## check that the simulator catches every deliberate bug (ARGS=--help lists the options)
	@$(BIN)/python -m tests.mutation $(ARGS)

stock: venv ## the table: stock PySyncObj beside ours, on the same seeds of the simulator
	@$(BIN)/python -m tests.netsim.stock --seeds 100

formats: venv ## at a release: keep files as this version writes them, for all later ones to read
	@$(BIN)/python -m tests.formats

clean: ## remove caches and built packages (.venv and data folders stay)
	@rm -rf build dist .import_linter_cache .mypy_cache .pytest_cache .ruff_cache .hypothesis
	@find . -path ./.venv -prune -o -name __pycache__ -type d -exec rm -rf {} +
