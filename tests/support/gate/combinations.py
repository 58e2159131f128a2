"""The pytest plugin that gives the fixture `combination` its seeds: fixed ones, or in the gate those of the tree."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from itertools import count, filterfalse, islice

import pytest

from gate.durations import split

FIXTURE = "combination"
FIXED_SEEDS = range(6)
NUM_DRAWN = 2
"""The seeds of one gate; each takes up to a minute or two, which the tests of changed code then lack."""

REAL_FIXTURE = "real_combination"
REAL_SPAN = "2"
"""Real runs take turns, so their seeds are few and fixed, and the gate chooses among them as among other rows."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--combinations", metavar="[FIRST..]END", help="seeds of the combinations test")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    config = metafunc.config
    for fixture, default_span in ((FIXTURE, None), (REAL_FIXTURE, REAL_SPAN)):
        if fixture in metafunc.fixturenames:
            named = named_seeds(config.args, metafunc.function.__name__)
            span = config.getoption("combinations") or default_span
            metafunc.parametrize(fixture, named or seeds(span, config.getoption("gate_seed")))


def named_seeds(arguments: Iterable[str], function: str) -> list[int]:
    """Return the seeds of the rows that a command line names, so that the id of a failed row is enough to repeat it."""
    rows = [row for name, row in map(split, arguments) if name.endswith(f"::{function}")]
    return sorted({int(row) for row in rows if row.isdecimal()})


def seeds(span: str | None, gate_seed: str | None) -> list[int]:
    """Return the seeds of a span such as `200..400`, or else those of a gate, or else the fixed ones."""
    if span is not None:
        first, _, end = span.rpartition("..")
        return list(range(int(first or 0), int(end)))
    if gate_seed is None:
        return list(FIXED_SEEDS)
    from draws.combinations import has_many_workers  # takes two seconds, which no other run of pytest should pay

    digests = (hashlib.sha256(f"{gate_seed} {number}".encode()).digest() for number in count())
    candidates = (int.from_bytes(digest[:4]) for digest in digests)
    # With many workers, one draw in four takes longer than a test may, and its keys do not tell which.
    return list(islice(filterfalse(has_many_workers, candidates), NUM_DRAWN))
