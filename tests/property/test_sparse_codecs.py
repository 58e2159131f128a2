"""Sparsifiers, sketches, low rank and codecs made of others keep the contract of codecs."""

from __future__ import annotations

import pytest
from ground_truth.codec_table import QUANTIZERS, ROWS

from psgdsim.testing import check_codec


@pytest.mark.parametrize("row", [row for row in ROWS if row not in QUANTIZERS], ids=lambda row: row.label)
def test_codecs_other_than_quantizers_pass_check_codec(row):
    check_codec(row.make(), keeps_zero=row.keeps_zero)
