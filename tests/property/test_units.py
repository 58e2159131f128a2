"""Laws of quantities with units."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from psgdsim.base.units import BANDWIDTH, FLOP_RATE, SIZE, THROUGHPUT, TIME, Dimension

DIMENSIONS = st.sampled_from([TIME, BANDWIDTH, SIZE])


@given(DIMENSIONS, st.floats(min_value=0, allow_infinity=False))
def test_parse_undoes_format(dimension: Dimension, value: float) -> None:
    assert dimension.parse(dimension.format(value)) == value


@given(DIMENSIONS, st.integers(0, 10**9), st.data())
def test_whole_numbers_scale_exactly(dimension: Dimension, number: int, data: st.DataObject) -> None:
    unit = data.draw(st.sampled_from(sorted(dimension.units)))
    assert dimension.parse(f"{number} {unit}") == float(number * dimension.units[unit])


@given(DIMENSIONS, st.text(max_size=80) | st.none() | st.booleans() | st.floats() | st.lists(st.integers()))
def test_any_input_parses_or_gives_a_one_line_error(dimension: Dimension, value: object) -> None:
    said = ""
    try:
        assert 0 <= dimension.parse(value) < math.inf
    except ValueError as error:
        said = str(error)
    assert said.isprintable()
    assert said.startswith(f"expected a {dimension.name}" if said else "")


@given(DIMENSIONS, st.text(alphabet="kKmMGTibBtps/", max_size=8))
def test_a_unit_is_read_or_every_proposed_fix_is_right(dimension: Dimension, unit: str) -> None:
    try:
        assert dimension.parse(f"3 {unit}") > 0
    except ValueError as error:
        _, _, fixes = str(error).partition(": write ")
        assert all(dimension.parse(fix.strip("'")) > 0 for fix in fixes.split(" or ") if fix)


def test_every_ambiguous_unit_is_refused_with_readings_that_differ() -> None:
    for dimension in (TIME, BANDWIDTH, SIZE):
        for unit, readings in dimension.readings.items():
            with pytest.raises(ValueError, match=": write '"):
                dimension.parse(f"3 {unit}")
            assert len({dimension.parse(f"3 {reading}") for reading in readings}) == len(readings)


def test_every_unit_round_trips_through_format_and_parse() -> None:
    for dimension in (TIME, BANDWIDTH, SIZE, FLOP_RATE, THROUGHPUT):
        for unit in (*dimension.symbols, *dimension.words):
            value = dimension.parse(f"3 {unit}")
            assert dimension.parse(dimension.format(value)) == value
