"""Workers that no checkpoint has continue in their data, after a resume, a restart, or their own return."""

from __future__ import annotations

from collections import Counter

import pytest
from builders.scenarios import star

import psgdsim
from psgdsim.errors import StrategyError
from psgdsim.strategies import Strategy, register_strategy

# At this learning rate the model stays the same, so a loss identifies its batch.
SCENARIO = {
    "name": "positions",
    "world_size": 2,
    "batch_size": 4,
    "max_steps": 40,
    "model": {"kind": "linear_regression"},
    "data": {"kind": "synthetic_regression", "num_samples": 4000, "num_features": 4},
    "optimizer": {"kind": "sgd", "learning_rate": 1e-30},
    "topology": star("1 Gbit/s", "1 ms"),
    "compute": {"kind": "fixed_slow_set", "time": "10 ms", "delay": "30 ms", "ranks": [1]},
    "checkpoint": {"every": "4 steps"},
}
SERVERS = {
    "asgd": {"kind": "parameter_server", "sync": "async"},
    "ssp": {"kind": "parameter_server", "sync": "ssp", "staleness": 3},
    "backup workers": {"kind": "parameter_server", "sync": "k_sync", "k": 1},
}
OTHERS = {
    "easgd": {"kind": "easgd", "period": 2, "sync": "async"},
    "halos": {"kind": "halos", "period": 4, "region_size": 2, "accumulation": 1},
    "async_diloco": {"kind": "async_diloco", "period": 4},
    "fedbuff": {"kind": "fedbuff", "buffer_size": 1, "local_steps": 1},
}


def num_repeated(run):
    """Return how many batches of the fast worker were used a second time."""
    losses = Counter(run.steps["loss"][run.steps["rank"] == 0].tolist())
    assert losses.total() > 12
    return losses.total() - len(losses)


@pytest.mark.parametrize("name", SERVERS | OTHERS)
def test_workers_go_on_to_new_samples_after_a_restart(name, tmp_path):
    faults = [{"kind": "crash", "rank": 2, "at": "300 ms", "restart_after": "1 ms"}]
    restarting = {"checkpoint": {"every": "1 step", "restart": True}, "faults": faults}
    run = psgdsim.run(SCENARIO | restarting | {"strategy": (SERVERS | OTHERS)[name]}, out=tmp_path / "run")
    assert run.summary["restarts"]
    assert num_repeated(run) <= 4  # the batches since the checkpoint


@pytest.mark.parametrize("name", SERVERS)
def test_a_worker_that_returns_goes_on_to_new_samples(name, tmp_path):
    faults = [{"kind": "crash", "rank": 0, "at": "200 ms", "restart_after": "1 ms"}]
    changes = {"strategy": SERVERS[name] | {"on_peer_loss": "drop"}, "faults": faults, "checkpoint": None}
    assert num_repeated(psgdsim.run(SCENARIO | changes, out=tmp_path / "run")) == 0


@pytest.mark.real
def test_a_resumed_real_run_goes_on_to_new_samples(tmp_path):
    scenario = SCENARIO | {"strategy": SERVERS["ssp"], "max_steps": 20, "real": {"heartbeat_timeout": "120 s"}}
    psgdsim.run(scenario, mode="real", out=tmp_path / "run")
    assert num_repeated(psgdsim.resume(tmp_path / "run", overrides="max_steps=40")) <= 4


@register_strategy("saves_but_never_restores")
def saves_but_never_restores() -> Strategy:
    async def worker(node, task):
        state = await node.compute(task.init, 0, None)
        for step in task.steps():
            await node.sleep(0.1)
            if not await node.checkpoint(step, [state.params], state):
                return

    return Strategy(worker)


def test_a_program_that_ignores_its_saved_state_is_refused(tmp_path):
    faults = [{"kind": "crash", "rank": 0, "at": "1 s", "restart_after": "1 ms"}]
    restarting = {"checkpoint": {"every": "1 step", "restart": True}, "faults": faults}
    with pytest.raises(StrategyError, match=r"write `state = await node.restore\(state\)`"):
        psgdsim.run(SCENARIO | restarting | {"strategy": "saves_but_never_restores"}, out=tmp_path / "run")
