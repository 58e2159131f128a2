"""A plugin: each rank is another kind of machine, whose steps of the optimizer are off by its rank times `ERROR`."""

import os

from psgdsim.real import fingerprint
from psgdsim.real.worker.node import RealNode

ERROR = 1e-3

if "PSGDSIM_RANK" in os.environ:
    import jax
    import numpy as np

    compute = RealNode.compute

    async def compute_otherwise(node, kernel, *arguments):
        result = await compute(node, kernel, *arguments)
        if kernel.name != "apply":
            return result
        return result._replace(params=jax.tree.map(lambda leaf: np.asarray(leaf) + node.rank * ERROR, result.params))

    RealNode.compute = compute_otherwise
    fingerprint.jax_backend = lambda: f"kind {os.environ['PSGDSIM_RANK']}"
