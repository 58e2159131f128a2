"""Deterministic replay of recorded real runs in a single process."""

from psgdsim.runs.replay.divergence import Divergence as Divergence
from psgdsim.runs.replay.run import Replay as Replay
from psgdsim.runs.replay.run import replay as replay
