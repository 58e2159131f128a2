"""psgdsim's own matrix products never run in TF32."""

from __future__ import annotations

import re
from pathlib import Path

import jax
import numpy as np

import psgdsim
from psgdsim import codecs
from psgdsim.base.xla.jaxprs import iter_equations

PLAIN_PRODUCT = re.compile(r"(?m)^[^`#\n]*(\S @=? |(jnp|lax)\.(matmul|v?dot|dot_general|einsum|tensordot|inner)\()")


def test_a_codecs_products_ask_for_the_highest_precision():
    codec, update = codecs.power_sgd(), np.ones((8, 8), np.float32)
    traced = jax.make_jaxpr(lambda x: codec.decode(*codec.encode(x, codec.init(x), jax.random.key(0)), x))(update)
    precisions = {
        each.params["precision"] for each in iter_equations(traced.jaxpr) if each.primitive.name == "dot_general"
    }
    assert precisions == {(jax.lax.Precision.HIGHEST,) * 2}


def test_no_code_for_updates_has_a_plain_product_of_jax():
    root = Path(psgdsim.__file__).parent
    files = [file for package in ("codecs", "core", "sim", "strategies") for file in (root / package).rglob("*.py")]
    sources = {file: file.read_text(encoding="utf-8") for file in files}
    assert [file.name for file, source in sources.items() if "jnp" in source and PLAIN_PRODUCT.search(source)] == []
