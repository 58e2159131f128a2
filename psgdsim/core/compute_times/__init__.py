"""Compute-time and straggler models, in virtual seconds.

A model gives the time that one rank needs for a batch of `rows` samples (default: the rank's batch in one step). Unless
a model says otherwise, the time is proportional to the number of samples. The tests in `tests/oracle` check the mean
and order statistics of each model.

A scenario's `compute` names a factory in `distributions`, `stragglers`, `replay` or `machine`, which returns a
`ComputeTime`. `ComputeTime.start` gives each rank a function that draws the duration of each computation. The models of
`machine` are resolved to a constant before the run. Read `base` first.
"""

from psgdsim.core.compute_times.base import ComputeTime as ComputeTime
from psgdsim.core.compute_times.base import DurationSampler as DurationSampler
from psgdsim.core.compute_times.base import MachineProbe as MachineProbe
from psgdsim.core.compute_times.base import compute_times as compute_times
from psgdsim.core.compute_times.base import proportional as proportional
from psgdsim.core.compute_times.base import register_compute_time as register_compute_time
from psgdsim.core.compute_times.distributions import constant as constant
from psgdsim.core.compute_times.distributions import exponential as exponential
from psgdsim.core.compute_times.distributions import load_scaled_shifted_exponential as load_scaled_shifted_exponential
from psgdsim.core.compute_times.distributions import lognormal as lognormal
from psgdsim.core.compute_times.distributions import pareto as pareto
from psgdsim.core.compute_times.distributions import shifted_exponential as shifted_exponential
from psgdsim.core.compute_times.machine import flops as flops
from psgdsim.core.compute_times.machine import measured as measured
from psgdsim.core.compute_times.replay import trace_file as trace_file
from psgdsim.core.compute_times.stragglers import bernoulli_slowdown as bernoulli_slowdown
from psgdsim.core.compute_times.stragglers import fixed_slow_set as fixed_slow_set
from psgdsim.core.compute_times.stragglers import markov as markov
