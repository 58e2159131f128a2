"""Deterministic replay of recorded real runs in a single process.

`run` creates a `node` for each recorded process, and executes the recorded entries in time order. Messages pass through
`message_store`, and `divergence` compares results with the recorded hashes. Read `run` first.
"""

from psgdsim.runs.replay.divergence import Divergence as Divergence
from psgdsim.runs.replay.run import Replay as Replay
from psgdsim.runs.replay.run import replay as replay
