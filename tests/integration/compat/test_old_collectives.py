"""Simulations of 0.10.0 resume, although other collectives are computed without their messages now.

`simulations_of_0_10_0.tar.xz` has three runs of two steps, without their `link_series.csv`: a plain ring, one
of 17 ranks with `double_buffer`, and an elastic one with a crash.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import jax
import numpy as np
import pytest

import psgdsim

ARCHIVE = Path(__file__).parents[2] / "support" / "earlier_releases" / "simulations_of_0_10_0.tar.xz"


@pytest.mark.parametrize(("name", "is_from_start"), [("ring", False), ("double", False), ("drop", True)])
def test_an_extended_run_equals_a_new_one(tmp_path, name, is_from_start):
    shutil.unpack_archive(ARCHIVE, tmp_path, filter="data")
    longer = {"max_steps": 4}
    new = psgdsim.run(tmp_path / name / "scenario.yaml", overrides=longer, out=tmp_path / "new", quiet=True)
    said = []
    extended = psgdsim.resume(tmp_path / name, overrides=longer, announce=said.append)
    assert any("computed from the start" in line for line in said) == is_from_start
    assert extended.summary["time_s"] == pytest.approx(new.summary["time_s"], rel=1e-9)
    np.testing.assert_allclose(jax.tree.leaves(extended.params), jax.tree.leaves(new.params), rtol=1e-5)
