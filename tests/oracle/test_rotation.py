"""EDEN and DRIVE against their errors on Gaussian vectors, and against their formulas with whole matrices."""

from __future__ import annotations

import math

import numpy as np
import pytest
from instruments.coding import coded
from scipy import linalg, stats

from psgdsim import codecs
from psgdsim.cli.verify.checks import compare
from psgdsim.cli.verify.codecs import decode_many, gaussian
from psgdsim.codecs.rotation import lloyd_max, random_signs

ERRORS = {
    "eden, 2 bits": (codecs.eden(2, None), 0.133, "its authors' figure"),
    "eden, 4 bits": (codecs.eden(4, None), 0.0096, "its authors' figure"),
    "drive": (codecs.drive(None), math.pi / 2 - 1, "pi / 2 - 1"),
    "drive, least error": (codecs.drive(None, unbiased=False), 1 - 2 / math.pi, "1 - 2 / pi"),
}


@pytest.mark.parametrize("name", ERRORS)
def test_errors_on_a_gaussian_vector(name, row):
    codec, expected, source = ERRORS[name]
    vector = gaussian(8192)
    errors = np.asarray(decode_many(codec, vector, 100)) - vector
    error = float(np.mean(errors**2) / np.mean(vector**2))
    row(compare(f"{name}: error of 8192 Gaussian values", expected, error, source, 0.01))


def test_eden_is_its_formula(row):
    codec, vector = codecs.eden(2, 64), gaussian(100) ** 3
    payload = coded(codec, vector)
    [signs] = random_signs(payload["seed"], (2, 64), 1)
    levels, expected = np.array([-1.5104176, -0.45278, 0.45278, 1.5104176]), []
    for x, diagonal in zip(np.pad(vector, (0, 28)).reshape(2, 64), np.asarray(signs), strict=True):
        rotation = linalg.hadamard(64) @ np.diag(diagonal) / 8
        y = rotation @ x
        q = levels[np.abs(8 * y[:, None] / np.linalg.norm(x) - levels).argmin(axis=1)]
        expected.extend(x @ x / (y @ q) * rotation.T @ q)
    off = np.abs(np.asarray(codec.decode(payload, (), vector)[0]) - expected[:100]).max()
    row(compare("eden: largest difference", 0, off, "arXiv 2108.08842, with whole matrices", 1e-5))


@pytest.mark.parametrize("bits", [1, 3, 8])
def test_each_level_is_the_mean_of_what_is_rounded_to_it(bits):
    levels = np.float64(lloyd_max(bits))
    edges = [-np.inf, *(levels[1:] + levels[:-1]) / 2, np.inf]
    np.testing.assert_allclose(stats.truncnorm.mean(edges[:-1], edges[1:]), levels, atol=1e-6)


def test_blocks_are_powers_of_two():
    with pytest.raises(ValueError, match="block_size: expected a power of two, such as 1024; got 1000"):
        codecs.drive(1000)
