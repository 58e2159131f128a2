"""The search for faults passes the built-in strategies, and finds and shrinks planted flaws.

`PSGDSIM_FAULT_SCRIPTS=1000 pytest tests/property/test_fault_search.py` tries more scripts for each strategy.
"""

from __future__ import annotations

import os
from dataclasses import replace

import pytest
from churn import STRATEGIES, spec

import psgdsim
from psgdsim.cli import main
from psgdsim.scenario import loads
from psgdsim.scenario.yaml.writer import write
from psgdsim.strategies import RESET, all_reduce, register_strategy
from psgdsim.strategies.common.elastic.worker import ElasticWorker, Plan
from psgdsim.testing import check_strategy, search_faults
from psgdsim.testing.faults import churn_scenario

NUM_SCRIPTS = int(os.environ.get("PSGDSIM_FAULT_SCRIPTS", "24"))


@pytest.mark.timeout(300 + NUM_SCRIPTS)
@pytest.mark.parametrize("kind", STRATEGIES)
def test_a_built_in_strategy_survives_every_script(kind):
    settings = [(2, "drop"), (4, "drop"), (3, "wait")]
    scenarios = [churn_scenario(spec(kind, on_peer_loss=policy), size) for size, policy in settings]
    assert search_faults(scenarios, NUM_SCRIPTS) is None


class ClaimsEarly(ElasticWorker):
    """A new member counts as healthy before the copy has arrived."""

    async def copy(self, donor, receiver):
        self.step = self._view.step
        await super().copy(donor, receiver)


class RestartsSchedule(ElasticWorker):
    """A new member gets the model, but its schedule begins again."""

    def restore(self, state):
        train, codec = super().restore(state)
        is_new = any(receiver == self._node.rank for _, receiver in self._view.copies)
        return train._replace(step=state[0].step) if is_new else train, codec


def _plant(name, flawed):
    def planted() -> psgdsim.strategies.Strategy:
        """Average gradients, with a flaw in the recovery."""
        plan = Plan(all_reduce(), lambda *_: False, lambda state: (state[0], RESET))

        async def worker(node, task):
            await flawed(node, task, plan).run()

        return replace(all_reduce(on_peer_loss="drop"), worker=worker)

    register_strategy(name)(planted)


_plant("claims_early", ClaimsEarly)
_plant("restarts_schedule", RestartsSchedule)


@pytest.mark.parametrize(
    ("kind", "flaw"), [("claims_early", "the loss jumps"), ("restarts_schedule", "different numbers of updates")]
)
def test_a_planted_flaw_is_found_and_shrunk(kind, flaw):
    with pytest.raises(AssertionError, match=flaw) as found:
        check_strategy(kind, num_schedules=1, faults=1000)
    print(found.value)
    assert 1 <= len(loads(str(found.value).partition("shows it:\n")[2]).faults) <= 3


@pytest.mark.parametrize(("kind", "code"), [("restarts_schedule", 1), ("all_reduce", 0)])
def test_the_command_searches_a_scenario(kind, code, tmp_path, capsys):
    (file := tmp_path / "mine.yaml").write_text(write(churn_scenario(kind, 3)))
    with pytest.raises(SystemExit) as ended:
        main(["check", str(file), "--faults", "20"])
    out, err = capsys.readouterr()
    assert (ended.value.code or 0, "the others end with an error such as: rank" in out, "\nfaults:" in err) == (
        code,
        not code,
        bool(code),
    )
