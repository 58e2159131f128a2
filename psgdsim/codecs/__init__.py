"""Gradient codecs, which compress updates for transmission.

The sender's `encode` turns an update into a payload, and an optional `pack` entropy-codes the payload on the host.
The receiver's `unpack` and `decode` turn the payload back into an update. The strategy decides who sends to whom.

Read `base` first, for the codec interface. `sparsify` and `quantize` hold typical codecs, and `feedback`,
`chain` and `layers` wrap other codecs. `shapes` and `purity` check a user's codec before a run.
"""

from psgdsim.codecs.alternating import sgq, tqn
from psgdsim.codecs.base import (
    Codec,
    CodecFacts,
    Reduction,
    carry_over,
    flat,
    has_momentum,
    leafwise,
    register_codec,
    stateless,
)
from psgdsim.codecs.cast import cast
from psgdsim.codecs.chain import chain
from psgdsim.codecs.compressed import compressed
from psgdsim.codecs.differences import diana, ef21
from psgdsim.codecs.feedback import error_feedback
from psgdsim.codecs.grid import laq_grid
from psgdsim.codecs.host import on_host
from psgdsim.codecs.identity import identity
from psgdsim.codecs.layers import layers
from psgdsim.codecs.low_rank import power_sgd
from psgdsim.codecs.momentum import dgc, momentum_correction, worker_momentum
from psgdsim.codecs.natural import natural, natural_dithering
from psgdsim.codecs.quantize import block_quantize, qsgd, terngrad
from psgdsim.codecs.rotation import drive, eden
from psgdsim.codecs.sign import one_bit, scaled_sign, sign
from psgdsim.codecs.sketch import count_sketch, fetch_sgd
from psgdsim.codecs.small import unless_larger
from psgdsim.codecs.sparsify import random_k, threshold, top_k

__all__ = [
    "Codec",
    "CodecFacts",
    "Reduction",
    "block_quantize",
    "carry_over",
    "cast",
    "chain",
    "compressed",
    "count_sketch",
    "dgc",
    "diana",
    "drive",
    "eden",
    "ef21",
    "error_feedback",
    "fetch_sgd",
    "flat",
    "has_momentum",
    "identity",
    "laq_grid",
    "layers",
    "leafwise",
    "momentum_correction",
    "natural",
    "natural_dithering",
    "on_host",
    "one_bit",
    "power_sgd",
    "qsgd",
    "random_k",
    "register_codec",
    "scaled_sign",
    "sgq",
    "sign",
    "stateless",
    "terngrad",
    "threshold",
    "top_k",
    "tqn",
    "unless_larger",
    "worker_momentum",
]
