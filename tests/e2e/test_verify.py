"""`psgdsim verify`: what it prints, and what it refuses."""

from __future__ import annotations

import json
import re

import pytest

from psgdsim import cli
from psgdsim.cli import verify
from psgdsim.cli.verify.checks import at_most, compare
from psgdsim.cli.verify.schedules import check_schedules, check_termination
from psgdsim.strategies.base import Strategy, register_strategy, strategies

CHECKS = [compare("time [s]", 2.0, 2.0, "a law"), at_most("messages", 3, 4, "another")]


def test_a_wrong_check_is_printed_and_ends_with_an_error(monkeypatch, capsys):
    monkeypatch.setattr(verify, "run_checks", lambda *_: iter(CHECKS))
    with pytest.raises(SystemExit, match="1"):
        cli.main(["verify", "network"])
    lines, error = capsys.readouterr()
    assert [line.split()[0] for line in lines.splitlines()[1:3]] == ["ok", "FAIL"]
    assert error.strip() == "1 of 2 checks failed"
    with pytest.raises(SystemExit, match="1"):
        cli.main(["verify", "--json"])
    assert [check["is_right"] for check in json.loads(capsys.readouterr().out)] == [True, False]


def test_an_unknown_subject_is_an_error(capsys):
    with pytest.raises(SystemExit, match="2"):
        cli.main(["verify", "codded"])
    assert "did you mean 'coded'" in capsys.readouterr().err


def test_every_built_in_strategy_goes_through_schedules():
    built_in = {part.name for part in strategies if part.module.startswith("psgdsim.strategies.")}
    assert {check.name.partition(",")[0] for check in check_termination(1)} == built_in


@register_strategy("chatty_of_a_test")
def chatty() -> Strategy:
    """Do nothing but send what nobody reads."""

    async def worker(node, task):
        state = await node.compute(task.init, 0, None)
        for step in task.steps():
            if node.rank == 0:
                await node.send(1, None, tag="chat")
            if not await node.checkpoint(step, [state.params]):
                return

    return Strategy(worker)


def test_a_schedule_that_fails_is_named():
    check = check_schedules({"kind": "chatty_of_a_test"}, 20)
    assert not check.is_right
    assert re.match(r"20 failed, first: schedule of seed 0: rank 1: 'chat' from rank 0 not received", check.got)
