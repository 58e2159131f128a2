"""Reject scenarios that cannot be emulated, before any process starts."""

from __future__ import annotations

from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.wording import cli_or_python, sim_mode_advice
from psgdsim.real.launchers import namespaces
from psgdsim.scenario.disturbances.faults import KillEffect
from psgdsim.scenario.schema import Scenario

MAX_KERNEL_RANKS: Final = 64
"""There is a routing rule for each sender and link, and every packet goes through the list."""


def check(scenario: Scenario, *, has_hosts: bool, alternative: str = "") -> None:
    """Raise `ScenarioError` if a scenario cannot be emulated here as `real.emulate` requests.

    `alternative` is advised where the kernel's links cannot be used; by default, emulation in user space.
    """
    if has_hosts or scenario.real.processes != "local":
        got = "a file of hosts" if has_hosts else f"real.processes: {scenario.real.processes}"
        raise ScenarioError(f"real.emulate: expected processes that the run starts on this machine; got {got}")
    strategy = scenario.strategy.build()
    recovery = strategy.recovery
    is_restarted = scenario.checkpoint is not None and scenario.checkpoint.restart and not recovery.survives_loss
    can_rejoin = recovery.elasticity is not None or (strategy.num_servers and not strategy.is_lock_step)
    for i, fault in enumerate(spec.build() for spec in scenario.faults):
        is_lost = fault.may_lose_ranks and (fault.effect(KillEffect) or recovery.survives_loss)
        if fault.is_temporary and is_lost and not (is_restarted or can_rejoin):
            raise ScenarioError(
                f"faults.{i}: in real mode only workers of servers that survive their loss can come back, and those of "
                "synchronous strategies with on_peer_loss drop or wait; got strategy "
                f"{scenario.strategy.kind!r}: set checkpoint, use {sim_mode_advice()}, "
                "or leave out restart_after and mttr"
            )
    if scenario.real.emulate == "kernel":
        _check_kernel(scenario, alternative or cli_or_python("--emulate user", "real.emulate=user"))


def _check_kernel(scenario: Scenario, alternative: str) -> None:
    instead = f"use {alternative}"
    for i, change in enumerate(scenario.changes):
        if not change.build().sets_only_bandwidths:
            expected = "expected a change of bandwidths on the kernel's links, such as bandwidth_trace or link_down"
            raise ScenarioError(f"changes.{i}: {expected}; got {change.kind!r}: {instead}")
    if scenario.num_ranks > MAX_KERNEL_RANKS:
        expected = f"expected at most {MAX_KERNEL_RANKS} ranks on the kernel's links"
        raise ScenarioError(f"world_size: {expected}; got {scenario.num_ranks}: {instead}")
    if missing := namespaces.missing_requirement():
        raise ScenarioError(f"real.emulate: kernel needs {missing}: {instead}")
