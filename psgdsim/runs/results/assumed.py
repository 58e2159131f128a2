"""The costs that a simulation has assumed because its scenario does not state them."""

from __future__ import annotations

from psgdsim.base.units import THROUGHPUT, time_text
from psgdsim.core.compute_times.devices import Accelerator
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment


def assumed_costs(experiment: Experiment, outcome: Outcome) -> dict[str, str]:
    """Return the summary's `assumed`: a short text for each cost that the run has met."""
    scenario, costs = experiment.scenario, experiment.costs
    checkpoint = scenario.checkpoint
    assumed = {}
    if experiment.counted_on:
        assumed["compute"] = f"{time_text(experiment.compute.mean)} on {experiment.counted_on}"
    has_coded = any(report.seconds["encode"] for report in outcome.reports)
    if has_coded and experiment.codec_device is not None:
        assumed["codec"] = _device_text(experiment.codec_device)
    if scenario.server_rate == "auto" and costs.server_rate and experiment.strategy.num_servers:
        assumed["server_rate"] = THROUGHPUT.format(costs.server_rate)
    if scenario.hosts.loopback is None and _shares_hosts(experiment) and not experiment.compute.is_free:
        assumed["loopback"] = THROUGHPUT.format(experiment.compute.device_link)
    if checkpoint is not None and checkpoint.write_rate == "auto" and costs.write_rate:
        assumed["write_rate"] = THROUGHPUT.format(costs.write_rate)
    if outcome.restarts and checkpoint is not None and checkpoint.read_rate == "auto" and costs.read_rate:
        assumed["read_rate"] = THROUGHPUT.format(costs.read_rate)
    if scenario.real.startup_time == "auto" and costs.startup_time:
        assumed["startup_time"] = time_text(costs.startup_time)
    if isinstance(experiment.network.tcp, str) and experiment.network.tcp != scenario.network.tcp:
        assumed["tcp"] = experiment.network.tcp
    return assumed


def _device_text(device: Accelerator) -> str:
    return f"{device.rate / 1e12:.3g} TFLOP/s and {device.memory_bandwidth / 1e9:.4g} GB/s"


def _shares_hosts(experiment: Experiment) -> bool:
    num_hosts = experiment.scenario.hosts.num_hosts(experiment.num_ranks, experiment.strategy.num_servers)
    return num_hosts < experiment.num_ranks
