"""Availability traces whose columns are found by their titles: outages, LANL, Sailor, and the keys that choose them."""

from __future__ import annotations

from math import inf

import pytest
from builders.scenarios import SMALL

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.disturbances.availability import AvailabilityOptions, TraceSelection, read_outages

LANL = """System,nodes,nodenum,nodenumz,purpose,Prob Started,Prob Fixed,Down Time,Hardware,Same Event
5,3,1,0,compute,1/2/2003 9:00,1/2/2003 9:00,0,,No
5,3,2,1,compute,1/2/2003 9:01,1/2/2003 9:03,2,"Disk, SCSI",No
6,,,,,1/1/2001 8:00,1/1/2001 9:00,60,,No
"""
SAILOR = """,Timestamp,A100-40_us-east1-b,V100-16_europe-west4-a
0,1700000000.25,1,1
1,1700000060.25,0,1
2,1700000180.25,4,0
"""


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read(text, columns=None, where=None, **keys):
        (tmp_path / "trace").write_text(text)
        return read_outages(
            AvailabilityOptions("trace", selection=TraceSelection.from_settings(columns or {}, where or {}), **keys), 2
        )[:2]

    return read


@pytest.mark.parametrize(
    ("text", "keys"),
    [
        ("node,start,end\n1,60,180\n", {}),
        ("node,start,end\n1,100,180\n7,0,5\n1,60,100\n1,70,80\n", {}),
        ("Each node from May to June\nEnd (min);Cause;Host;Start (min)\n3,0;disk;b;1,0\n0;;a;0\n", {}),
        ("Each node from May to June\ntime,count\n60,1\n180,2\n", {}),
        ("node,start,end\n101,0,0\n102,1,3\n", {"time_unit": "min", "replace_after": inf}),
        ('[{"node": 1, "start": 60, "end": 180}]', {}),
        (LANL, {"where": {"system": 5}}),
        (SAILOR, {}),
        ('[{"Time": 0.0, "GPUs": 2}, {"Time": 60, "GPUs": 1}, {"Time": 180, "GPUs": 16}]', {}),
        ("GPUs,Time,\n1,60,0\n2,180,1\n", {}),
        ("[[60, 1], [180, 2]]", {}),
        ("box,failed (h),end\n1,1 min,180\n", {"columns": {"node": "Box", "start": "failed (h)"}}),
        ("at_min,a,b,price\n1,0,1,9\n3,1,1,9\n", {"columns": {"time": "at_min", "count": ["a", "b"]}}),
        ("t,node,ok,zone\n60,1,0,x\n70,0,0,y\n180,1,1,x\n", {"columns": {"state": "ok"}, "where": {"zone": "x"}}),
    ],
)
def test_every_form_gives_the_same_outage(read, text, keys):
    assert read(text, **keys)[0] == {1: [(60, 120)]}


def test_a_row_of_totals_is_no_machine(read):
    outages, lines = read("node,start,end\na,5,9\nb,60,180\nTotal,65,189\n")
    assert outages == {0: [(5, 4)], 1: [(60, 120)]}
    assert "availability: the row of totals is left out" in lines


@pytest.mark.parametrize("end", ["", "NA", "NULL", "NaT", "Unknown"])
def test_an_outage_without_an_end_lasts_for_good(read, end):
    outages, lines = read(f"node,start,end\n0,5,{end}\n")
    assert outages == {0: [(5, inf)]}
    assert "availability: outages without an end, which last for good: 1" in lines


def test_lanl_has_the_month_first(read):
    text = "nodenum,Prob Started,Prob Fixed\n0,1/2/2003 0:00,1/3/2003 0:00\n"
    assert read(text)[0] == {0: [(0, 86400)]}


def test_the_report_says_what_was_chosen(read):
    assert read(LANL, where={"System": 5})[1][1:3] == [
        "availability: columns: node: nodenumz, start: Prob Started, end: Prob Fixed; rows where System is 5: 2",
        "availability: the run has the machines with the numbers 0 to 1 (assumed; see replace_after)",
    ]
    assert read(SAILOR)[1][1:3] == [
        "availability: columns: time: Timestamp, count: A100-40_us-east1-b + V100-16_europe-west4-a",
        "availability: each GPU counts as one machine; the trace begins at its first row",
    ]


@pytest.mark.parametrize(
    ("text", "keys", "message"),
    [
        ("node,start,end\n1,60,50\n", {}, "trace:2: end: expected at least the start, '60'; got '50'"),
        ("node,start,end\n1,soon,50\n", {}, "trace:2: start: expected .*soon"),
        ("node,start,end\n1,1/2/2003,1/3/2003\n", {}, "trace:2: time: expected a date that can be read in one way"),
        ("node,start,end\n1,1,5,2,5\n", {}, "trace:2: expected at most 3 values"),
        (
            "node,start,done\n1,1,5\n",
            {},
            "got 'node,start,done'; outages have 'node,start,end', and `columns` can name",
        ),
        (LANL, {}, "expected the nodes of one system; got '5', '6': choose one, as with where: {System: 5}"),
        (LANL, {"where": {"System": 7}}, "trace: where: System: expected one of '5', '6'; got '7'"),
        ("t,count,id\n0,1,007\n", {"where": {"id": 7}}, "got '7'; quote a number with leading zeros"),
        (LANL, {"where": {"System": 6}}, "trace:4: nodenumz: expected a value in every row"),
        (LANL, {"columns": {"node": "nodnum"}}, "columns: node: no column 'nodnum'; did you mean 'nodenum'"),
        ('[{"Time": 0, "GPUs": 1}, {"Time": 5, "GPUs": -1}]', {}, "trace: entry 2: GPUs: expected a number of mach"),
        ('[{"at": 0, "GPUs": 1}]', {}, "got 'at', 'GPUs': name them in `columns`"),
        ("a,b\n1,5\n", {"columns": {"start": "a", "end": "b"}}, "got 'a', 'b': name node in `columns`"),
        ("[[0, 1], [2]]", {}, "trace: entry 2: expected an object"),
        ('{"metadata": {}}', {"where": {"a": 1}}, "where: expected a table with a header, or a list of objects"),
    ],
)
def test_bad_input_is_named(read, text, keys, message):
    with pytest.raises(ValueError, match=message):
        read(text, **keys)


def with_fault(**keys):
    fault = {"kind": "availability", "path": "trace", **keys}
    return scenario.from_dict({**SMALL, "strategy": {"kind": "all_reduce", "on_peer_loss": "drop"}, "faults": [fault]})


def test_the_keys_of_a_scenario_reach_the_reader(read):
    read(LANL, where={"System": 5})
    [fault] = with_fault(columns={"node": "nodenum"}, where={"System": 5}).faults
    assert fault.build().load(3).outages == {2: [(60, 120)]}


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ({"start": "a", "count": "b"}, "columns: expected some of node, start and end"),
        ({"node": ["a", "b"]}, "node: expected one title; got 2"),
        ({"start": "a", "end": "A"}, "expected each title once"),
        ({"strat": "a"}, "strat"),
    ],
)
def test_columns_that_fit_no_form_are_refused(read, columns, message):
    read("0,1\n")
    with pytest.raises(ScenarioError, match=message):
        with_fault(columns=columns)


def test_where_takes_a_truth_value(read):
    read("node,start,end,planned\n1,60,180,False\n0,5,9,True\n")
    [fault] = with_fault(where={"planned": False}).faults
    assert fault.build().load(2).outages == {1: [(60, 120)]}
