"""Availability traces: their formats, the choice of machines, and the report."""

from __future__ import annotations

import json
from math import inf

import pytest

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.runs.results.identity import compute_identity
from psgdsim.scenario.disturbances.availability import AvailabilityOptions, read_outages

DAY = 86400
TICKS = json.dumps({"metadata": {"gap_seconds": 10}, "data": [5, 2, 0, 0, 1, 3], "prices": [1.5]})
SPOT = "0,add,n1\n0,add,n2\n0,add,n3\n100000,remove,n1\n200000,remove,n2\n500000,add,n4\n"


def fault_log(*events):
    keys = ("event_time", "node_id", "event_type")
    return json.dumps([dict(zip(keys, event.split(), strict=True), fault_type={}) for event in events])


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read(text, world_size=2, **keys):
        (tmp_path / "trace").write_text(text)
        return read_outages(AvailabilityOptions("trace", **keys), world_size)[:2]

    return read


@pytest.mark.parametrize(
    "text",
    [
        "t,worker,up\n60,1,down\n70,1,0\n3 min,1,1\n",
        "180,1,1\n60,1,0\n",
        "time,count\n0,2\n60,1\n180,7\n",
        "Time (min);Nodes\n1,0;1\n3,0;2\n",
        "60,0\n60,1\n180,2\n",
        '{"metadata": {"gap_seconds": 60}, "data": [2, 1, 1.0, 2]}',
        "0,add,a\n0,add,b\n60000,remove,b\n180000,add,c\n",
        '[0, "add", {"nodes": [1, 2]}]\r\n[60000, "remove", {"nodes": [2]}]\r\n\r\n[180000, "add", {"nodes": [3]}]',
        "time,event,node\n0,add,7\n0,add,9\n60,remove,9\n180,add,9\n",
        "node,state,time\nnode10,down,60\nnode2,up,0\nnode10,up,180\n",
        "time,host,up\n2024-03-30T10:00Z,10.0.0.1,1\n2024-03-30T11:01+01:00,10.0.0.2,0\n2024-03-30 10:03,10.0.0.2,1\n",
        "2024-03-30 23:59:00 UTC,2\n2024-03-31 00:00:00 UTC,1\n2024-03-31 00:02:00 UTC,2\n",
        "time,count\n13/02/2024 10:00,2\n13/02/2024 10:01,1\n13/02/2024 10:03,2\n",
        'time_us,count\n"60,000,000",1\n"180,000,000",2\n',
    ],
)
def test_every_format_gives_the_same_outage(read, text):
    assert read(text)[0] == {1: [(60, 120)]}


@pytest.mark.parametrize(
    ("text", "keys", "expected"),
    [
        (
            "t,worker,up\n105,1,0\n109.5,1,1\n100,0,1\n2 min,0,0\n",
            {"from_first_row": True},
            {0: [(20, inf)], 1: [(5, 4.5)]},
        ),
        ("1,0,0\n2,0,1\n2,0,0\n3,0,1\n4,0,0\n4,0,1\n", {}, {0: [(1, 2)]}),
        ("1,1\n2,2\n", {"time_unit": "d"}, {1: [(DAY, DAY)]}),
        ("time (h),count\n1,1\n2,2\n", {"time_unit": "d"}, {1: [(3600, 3600)]}),
        (TICKS, {"world_size": 3}, {0: [(20, 20)], 1: [(20, 30)], 2: [(10, 40)]}),
        (TICKS, {"offset": 40}, {1: [(0, 10)]}),
        (TICKS, {"world_size": 3, "workers_per_machine": 2}, {0: [(20, 20)], 1: [(20, 20)], 2: [(20, 30)]}),
        (SPOT, {}, {0: [(100, 60)], 1: [(200, 300)]}),
        (SPOT, {"replace_after": 150}, {0: [(100, 150)], 1: [(200, 300)]}),
        (SPOT, {"replace_after": inf}, {0: [(100, inf)], 1: [(200, inf)]}),
        ("5000,add,a\n", {}, {0: [(0, 5)], 1: [(0, inf)]}),
        ("5,a,0\n", {}, {0: [(5, inf)]}),
        ("0,c,1\n0,b,1\n5,a,0\n7,a,1\n20,a,0\n", {"replace_after": 10}, {0: [(5, 2), (20, 10)]}),
        ("0,17,1\n5,230,0\n", {"replace_after": inf}, {1: [(5, inf)]}),
    ],
)
def test_trace_parsing_rules_give_the_expected_outages(read, text, keys, expected):
    assert read(text, **keys)[0] == expected


def test_a_machine_is_down_until_all_its_faults_have_ended(read):
    overlapping = ("1 b fault_start", "2 b fault_start", "2.5 b fault_end", "4 b fault_end")
    text = fault_log("0.5 c fault_start", *overlapping, "5 a fault_end", "5 a fault_start")
    assert read(text)[0] == {1: [(DAY, 3 * DAY)]}


def test_the_report_has_the_rule_and_the_figures(read):
    assert read(TICKS, 6)[1] == [
        "availability: trace: SkyPilot's counts, one every 10 s; 60 s long",
        "availability: up to 5 machines, for 6 in the run; the highest ranks leave first",
        "availability: until the trace's end, 1.833 of 6 workers are up on average; periods with none up: 1, 20 s in "
        "all; the run ends with the trace at the latest",
        "availability: 1 of 6 workers are never up; see world_size and workers_per_machine",
    ]


def test_the_report_says_what_was_assumed(read):
    form, rule, _ = read(SPOT, offset=100)[1]
    assert form.endswith("times in ms (assumed; see time_unit); 8.33 min long; the run starts at 100 s")
    assert rule.endswith("a free machine replaces a lost one after 1 min (assumed; see replace_after)")
    assert "assumed" not in "".join(read(SPOT, time_unit="ms", replace_after=60)[1])


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("time,count\n0,2.5\n", "trace:2: count: expected a number of machines, such as 16; got '2.5'"),
        ("time,cuont\n0,2\n", "trace:1: expected the header 'time,count'; got 'time,cuont'"),
        ("0,add,a\n5,kill,a\n", "trace:2: event: expected add or remove; got 'kill'"),
        ("#REF!,add,a\n5,add,b\n", "trace:1: .* got '#REF!,add,a'"),
        ("0,1,0\n5,l,1\n", "trace:2: worker: expected a rank of 0 to 1; got 'l'"),
        ("time,count\n01/02/2024,1\n", "trace:2: time: expected a date that can be read in one way, .*'01/02/2024'"),
        ("time,count\n2024-01-02,1\n5,1\n", "trace:3: time: expected a date"),
        ("time,count\n5,1\n2024-01-02,1\n", "trace:3: time: expected a number, as in the first row"),
        (TICKS.replace("5, 2", "5, -2"), "trace: data.1: expected a number of machines, such as 16; got -2"),
        (TICKS.replace("10", "0"), "trace: metadata: gap_seconds: expected more than 0; got 0"),
        (TICKS[:-1], r"trace:1:\d+: expected JSON"),
        ('{"data": [1]}', "trace: metadata is missing; expected SkyPilot's"),
        (fault_log("soon a fault_start"), "trace: event 1: event_time: expected a number of at least 0; got 'soon'"),
        (fault_log("1 a fault_end"), "trace: event 1: expected a fault_start of 'a' before this fault_end"),
    ],
)
def test_a_bad_file_is_refused_with_place_and_value(read, text, message):
    with pytest.raises(ValueError, match=f"^path: {message}"):
        read(text)


def test_the_offset_is_within_the_trace(read):
    with pytest.raises(ValueError, match="offset: expected less than the trace's length, 60 s; got 2 days"):
        read(TICKS, offset=2 * DAY)


def test_the_keys_reach_the_reader_and_the_file_is_an_input(tiny, tmp_path):
    def load(**keys):
        return scenario.from_dict({**tiny, "faults": [{"kind": "availability", "path": str(path), **keys}]})

    (path := tmp_path / "spot.csv").write_text(SPOT)
    given = load(offset="1 d", time_unit="s", replace_after="never", workers_per_machine=2)
    fault, before = given.faults[0].build().load(2), compute_identity(given, "sim").key
    assert fault.outages == {0: [(13600, inf)], 1: [(13600, inf)]}
    assert fault.lines()[1].endswith("never change; 2 workers on each machine")
    path.write_text(f"{SPOT}600000,add,n5\n")
    assert compute_identity(given, "sim").key != before
    with pytest.raises(ScenarioError, match="replace_after: expected more than 0 s, or never"):
        load(replace_after="0 s")


@pytest.mark.parametrize("header", ["node,start,end", "time,worker,up", "time,event,node"])
@pytest.mark.parametrize("offset", [0, 60])
def test_only_a_header_means_no_interruption(header, offset, read):
    outages, notes = read(f"{header}\n", offset=offset)
    assert outages == {}
    assert "availability: the file has no rows, so no worker is ever interrupted" in notes


@pytest.mark.parametrize("header", ["time,count", "Time,GPUs"])
def test_counts_need_a_row(header, read):
    with pytest.raises(ValueError, match="trace: expected a count of machines below the header"):
        read(f"{header}\n")


def test_serial_dates_are_not_taken_for_seconds(read):
    text = "node,start,end\na,45352.25,45352.5\n"
    with pytest.raises(ValueError, match=r"trace:2: .*45352\.25, which may be a date of a spreadsheet"):
        read(text)
    assert read(text, time_unit="d", from_first_row=True)[0] == {0: [(0, DAY / 4)]}
    assert read(text, time_unit="s")[0] == {0: [(45352.25, 0.25)]}


def test_a_trace_in_windows_1252(read, tmp_path):
    (tmp_path / "trace").write_bytes("node;start;end\nKöln;01/01/20 10:00;01/01/20 10:01\n".encode("cp1252"))
    assert read_outages(AvailabilityOptions("trace"), 2).outages == {0: [(0, 60)]}
