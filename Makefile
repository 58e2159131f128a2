# Shortcuts for working on the project. Needs make and Python 3.11 or newer; the rest is installed
# into $(VENV). Choose another interpreter with `make test PYTHON=python3.12`.

PYTHON ?= $(shell for p in python3 python3.13 python3.12 python3.11; do \
	$$p -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo $$p && break; done)
VENV ?= .venv
RUNS ?= runs
BIN = $(VENV)/bin
PIP_INSTALL = $(BIN)/python -m pip install --quiet --disable-pip-version-check

PYTEST_WORKERS ?= auto
PYTEST_FLAGS ?=
PYTEST = $(BIN)/python -m pytest -n $(PYTEST_WORKERS) $(PYTEST_FLAGS)

.DEFAULT_GOAL := help
.PHONY: help install install-dev demo test test-slow lint format bench bench-peers faults reference verification constraints docs clean

help:  ## list the targets
	@sed -n 's/^\([a-z-]*\):.*##  *\(.*\)/\1|\2/p' Makefile | awk -F'|' '{printf "make %-12s %s\n", $$1, $$2}'

$(BIN)/python:
	@test -n "$(PYTHON)" || { echo "psgdsim needs Python 3.11 or newer; name it: make PYTHON=/path/to/python3" >&2; exit 1; }
	$(PYTHON) -m venv $(VENV)

$(VENV)/core.stamp: pyproject.toml | $(BIN)/python
	$(PIP_INSTALL) -e .
	@touch $@

$(VENV)/dev.stamp: pyproject.toml | $(BIN)/python
	$(PIP_INSTALL) -e ".[dev]"
	@touch $@ $(VENV)/core.stamp

$(VENV)/docs.stamp: pyproject.toml | $(BIN)/python
	$(PIP_INSTALL) -e ".[docs]"
	@touch $@ $(VENV)/core.stamp

install: $(VENV)/core.stamp  ## install what running scenarios needs

install-dev: $(VENV)/dev.stamp  ## install what working on the project needs

demo: $(VENV)/core.stamp  ## compare the main scenario with one worker and a ring, and run it for real over TCP
	rm -rf $(RUNS)/demo
	$(BIN)/python docs/make_demo.py $(RUNS)/demo

test: $(VENV)/dev.stamp  ## run the quick tests
	$(PYTEST) -m "not slow" --ignore=tests/external

test-slow: $(VENV)/dev.stamp  ## run all other tests
	$(PYTEST) -m slow

faults: $(VENV)/dev.stamp  ## kill, freeze and cut off processes of real runs at each stage, and print what happens
	$(BIN)/python tests/support/clusters/fault_table.py

lint: $(VENV)/dev.stamp  ## check style, types and floors
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

format: $(VENV)/dev.stamp  ## repair style
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

bench: $(VENV)/core.stamp  ## run the benchmarks of simulations that need no peer
	@for file in engines collectives sync_sgd ten_thousand plan_quality sweep_of_networks; do \
		echo "# $$file" && $(BIN)/python benchmarks/$$file.py || exit 1; done

bench-peers: $(VENV)/core.stamp  ## measure against other simulators, which it installs into the user's cache folder (3 GB)
	$(BIN)/python benchmarks/peers/run.py

reference: $(VENV)/core.stamp  ## write docs/reference/ from the docstrings of the parts
	$(BIN)/python docs/make_reference.py

verification: $(VENV)/dev.stamp  ## compare psgdsim with closed forms and published numbers, and write docs/evidence/checks.md
	$(BIN)/python docs/make_verification.py

constraints:  ## write constraints.txt from VENV, an environment in which the gate has passed
	$(BIN)/python .ci/constraints.py

docs: $(VENV)/docs.stamp  ## build the documentation as HTML into docs/_build/html
	$(BIN)/python -m sphinx --fail-on-warning --keep-going --quiet docs docs/_build/html
	@echo "docs/_build/html/index.html"

clean:  ## remove what the other targets made, run folders apart
	rm -rf .venv build docs/_build *.egg-info .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache
