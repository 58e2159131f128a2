"""real.inputs and the coordinator's answer to other digests, without processes."""

from __future__ import annotations

import asyncio
import logging
import sys
from types import ModuleType

from builders.churn import scenario
from clusters import quiet_group

from psgdsim.base.output.log import messages_to
from psgdsim.real import inputs
from psgdsim.real.coordinator.inputs import InputCheck
from psgdsim.real.coordinator.members import MemberLeft
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build


def test_a_latecomer_with_another_plugin_is_refused_and_the_run_continues():
    async def main():
        membership = quiet_group.group(2).membership
        late = quiet_group.member(1, incarnation=2)
        InputCheck({"plugin mine": {"mine.py": "new"}}, membership).compare(late, {"plugin mine": {"mine.py": "old"}})
        assert membership.events.get_nowait() == MemberLeft(
            late, "plugin mine (mine.py) differs from the coordinator's"
        )
        return membership.warnings

    [warning] = asyncio.run(main())
    assert warning.startswith("rank 1 at 10.0.0.1 (m1): plugin mine (mine.py) differs")
    assert warning.endswith("the worker was refused")


def digests_of(folder, table, *, declared=("./table.csv",)):
    (folder / "table.csv").write_text(table, encoding="utf-8")
    changes = {"data": {"kind": "table", "path": "table.csv"}, "model": {"kind": "softmax_regression"}}
    given = from_dict(scenario({"kind": "all_reduce"}, faults=[], real={"may_differ": list(declared)}, **changes))
    return inputs.coordinator_digests(given, build(given).task.dataset, is_local=False)


def table(header, first=0):
    return f"{header}\n" + "".join(f"{i},{i * i},{i % 2}\n" for i in range(first, first + 60))


def test_a_declared_table_may_have_other_samples_but_no_other_columns(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    expected = digests_of(tmp_path, table("a,b,label"))
    assert digests_of(tmp_path, table("a,b,label", first=100)) == expected
    swapped = digests_of(tmp_path, table("b,a,label"))
    assert list(inputs.find_mismatches(expected, swapped)) == [(inputs.DATA_LAYOUT, [])]


def test_a_declared_name_that_is_no_input_is_a_warning(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    said: list[str] = []
    with messages_to(said.append, logging.WARNING):
        assert "table.csv" in digests_of(tmp_path, table("a,b,label"), declared=["tabel.csv"])
    assert said[-1] == "real.may_differ: tabel.csv has no effect; the run's inputs are: table.csv"


def test_a_plugin_without_a_source_is_not_compared(monkeypatch):
    monkeypatch.setitem(sys.modules, "made_here", ModuleType("made_here"))
    given = from_dict(scenario({"kind": "all_reduce"}, faults=[], plugins=["made_here"]))
    assert inputs.coordinator_digests(given, build(given).task.dataset, is_local=True) == {}
