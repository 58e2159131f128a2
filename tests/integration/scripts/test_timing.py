"""Records on a clock, against times that are worked out by hand. A link carries 1 MB per second."""

from __future__ import annotations

import itertools
import math

import pytest
from builders.scenarios import star
from builders.script_records import MB, alike, call, rank_record, record_of, run_record, work
from msgspec import structs

from psgdsim.report.explain import what_if
from psgdsim.scripts.record import (
    BatchLoad,
    Callback,
    Compute,
    Follow,
    HostWork,
    LoggedMetrics,
    Mark,
    ProductWork,
    ScriptRecord,
    Wait,
)

SUM = call("all_reduce", MB)  # of two ranks: 1 s


@pytest.fixture
def run(tmp_path):
    numbers = itertools.count()
    return lambda record, **changes: run_record(record, tmp_path / str(next(numbers)), **changes)


def seconds(expected):
    return pytest.approx(expected, rel=2e-3)  # the frames have headers


@pytest.mark.parametrize(
    ("entries", "expected"),
    [
        ([work(2), SUM, Wait(1), work(3)], 6),
        ([work(2), SUM, work(3), Wait(1)], 5),
        ([work(2), SUM, work(0.25), Wait(1), work(1)], 4),
        ([SUM, SUM, Wait(2), work(3), Wait(1)], 4),
        ([SUM, Callback((Wait(2), work(1), SUM, Wait(1))), work(0.5), Wait(2), work(2)], 5),
        ([SUM, Callback((Wait(2), work(1))), work(3), Wait(1)], 4),
    ],
    ids=["blocking", "hidden", "partly hidden", "one after the other", "a chain of a hook", "one device for both"],
)
def test_a_collective_overlaps_until_it_is_waited_for(run, entries, expected):
    assert run(alike(2, entries, steps=3)).summary["time_s"] == seconds(3 * expected)


def test_a_collective_may_be_waited_for_in_a_later_step(run):
    steps = [[work(1), call("all_reduce", 3 * MB)], [work(1)], [work(0.5), Wait(1)]]
    result = run(record_of(*(rank_record(rank, steps, [[0, 1]]) for rank in range(2))))
    assert result.steps["time"][::2].tolist() == seconds([1, 2, 4])


@pytest.mark.parametrize(
    ("op", "backend", "expected", "sent"),
    [
        ("all_reduce", "nccl", 1.5, [1.5] * 4),
        ("all_gather", "nccl", 0.75, [0.75] * 4),
        ("reduce_scatter", "nccl", 0.75, [0.75] * 4),
        ("broadcast", "nccl", 1 + 2 / 32, [0, 1, 1, 1]),
        ("reduce", "nccl", 1 + 2 / 32, [1, 0, 1, 1]),
        ("reduce_scatter", "gloo", 1.5, [1.5] * 4),
        ("all_gather", "gloo", 0.75, [0.75] * 4),
        ("gather", "nccl", 0.75, [0.25, 0, 0.25, 0.25]),
        ("scatter", "nccl", 0.75, [0, 0.75, 0, 0]),
    ],
)
def test_a_call_takes_the_time_and_the_bytes_of_its_algorithm(run, op, backend, expected, sent):
    summary = run(alike(4, [call(op, MB, peer=1), Wait(1)]), backend=backend).summary
    assert summary["time_s"] == seconds(expected)
    assert [nbytes / MB for nbytes in summary["bytes"]["sent"]] == pytest.approx(sent, abs=2e-3)


@pytest.mark.parametrize("backend", ["nccl", "gloo"])
@pytest.mark.parametrize("size", [2, 3, 40])
@pytest.mark.parametrize(
    "op", ["all_reduce", "broadcast", "reduce", "all_gather", "reduce_scatter", "gather", "scatter"]
)
def test_no_call_is_faster_than_the_link_of_a_member_allows(run, op, size, backend):
    """The bounds are the factors of bus bandwidth in nccl-tests (doc/PERFORMANCE.md)."""
    least = {"all_reduce": 2 * (size - 1) / size, "broadcast": 1, "reduce": 1}.get(op, (size - 1) / size)
    ranks = [rank_record(0, [[call(op, 12 * MB, peer=1), Wait(1)]], [range(size)])]
    record = ScriptRecord(world_size=size, has_values=False, torch="2", ranks=ranks, copies=[0] * size)
    time = run(record, backend=backend).summary["time_s"] / 12
    assert least <= time < (1.05 * least if backend == "nccl" else math.inf)


@pytest.mark.parametrize(("op", "num_phases"), [("all_reduce", 6), ("all_gather", 3)])
def test_chunks_hide_all_latencies_but_one(run, op, num_phases):
    record = alike(4, [call(op, 4 * MB), Wait(1)])
    slow = {"topology": star("1 MB/s", "100 ms")}
    times = [run(record, chunk=chunk, **slow).summary["time_s"] for chunk in (None, "10 kB")]
    assert times == seconds([num_phases * 1.1, num_phases + 0.1])


def test_an_all_to_all_sends_each_peer_its_own_amount(run):
    parts = [(9 * MB, 2 * MB), (MB, 9 * MB)]
    ranks = [rank_record(rank, [[call("all_to_all", 0, parts=parts[rank]), Wait(1)]], [[0, 1]]) for rank in range(2)]
    summary = run(record_of(*ranks)).summary
    assert summary["bytes"]["sent"] == seconds([2 * MB, MB])
    assert summary["time_s"] == seconds(2)


def test_groups_run_side_by_side(run):
    steps = [[SUM, Wait(1), call("all_reduce", 2 * MB, group=1), Wait(1)]]
    ranks = [rank_record(r, steps, [[r // 2 * 2, r // 2 * 2 + 1], [r % 2, r % 2 + 2]]) for r in range(4)]
    assert run(record_of(*ranks)).summary["time_s"] == seconds(3)


def layers_with_prefetch(num):
    """Return a forward pass as FSDP issues it: the gathers have a stream that only waits for the previous unpacking."""
    gather = [call("all_gather", 2 * MB, stream=1), Wait(1, 1), Mark(1)]
    first = [*gather, Follow(1, 0), Mark(0), work(2)]
    return first + [Follow(1, 1), *first] * (num - 1)


@pytest.mark.parametrize(("backend", "expected"), [("nccl", 1 + 3 * 2), ("gloo", 3 * (1 + 2))])
def test_only_on_a_gpu_does_a_stream_gather_the_next_layer_ahead(run, backend, expected):
    record = alike(2, layers_with_prefetch(3), steps=2)
    assert run(record, backend=backend).summary["time_s"] == seconds(2 * expected)


def pipeline(num_stages, num_batches, nbytes):
    def stage(rank):
        receive = [call("recv", nbytes, peer=rank - 1), Wait(1)] * (rank > 0)
        send = [call("send", nbytes, peer=rank + 1)] * (rank < num_stages - 1)
        return rank_record(rank, [[*receive, work(1), *send] * num_batches], [range(num_stages)])

    return record_of(*map(stage, range(num_stages)))


def test_a_pipeline_fills_and_drains(run):
    assert run(pipeline(3, 4, MB // 4)).summary["time_s"] == seconds(4 + 2 * 1.25)


def test_gloo_sends_only_once_the_receiver_has_asked(run):
    assert run(pipeline(2, 4, MB // 4), backend="gloo").summary["time_s"] == seconds(1 + 4 * 1.25)


def test_a_call_outside_the_steps_of_one_rank_is_timed_on_none(run):
    """The ranks need not agree on where the set-up ends, nor on where the last step does."""
    early = rank_record(0, [[work(1), SUM, Wait(1)], [work(1), SUM, Wait(1), SUM, Wait(1)]], [[0, 1]], setup=[SUM])
    late = rank_record(1, [[SUM, Wait(1), work(1), SUM, Wait(1)], [work(1), SUM, Wait(1)]], [[0, 1]])
    assert run(record_of(early, late)).summary["time_s"] == seconds(4)


# --- compute ------------------------------------------------------------------------------------------------------

A100 = {"kind": "flops", "device": "a100", "utilisation": 0.5}


@pytest.mark.parametrize(
    ("compute", "expected"),
    [
        (Compute(156 * 10**12, 10**9, 0, 1), 1),
        (Compute(10**9, 2039 * 10**9, 0, 1), 1),
        (Compute(156 * 10**12, 0, 2 * 2039 * 10**9, 1), 3),
        (Compute(10**9, 10**6, 10**6, 1000), 0.04),
    ],
    ids=["operations", "a thin product", "with other traffic", "launches"],
)
def test_a_record_without_number_types_is_timed_by_one_rate_and_says_so(run, compute, expected):
    summary = run(structs.replace(alike(1, [compute]), format=1), compute=A100).summary
    assert summary["time_s"] == pytest.approx(expected)
    assert any("no number types" in text for text in summary["remarks"])


def product(number_type, teraflops, nbytes=0):
    products = ProductWork("matmul", number_type, round(teraflops * 1e12), nbytes)
    return Compute(products.flops, nbytes, 0, 1, (products,))


SECOND_OF_TRAFFIC = round(0.75 * 2039e9)


@pytest.mark.parametrize(
    ("device", "compute", "expected"),
    [
        ("a100", product("float32", 19.5), 2),
        ("a100", product("tf32", 156), 2),
        ("a100", product("bfloat16", 312), 2),
        ("h100", product("float8", 1979), 2),
        ("v100", product("float16", 125), 2),
        ("v100", product("bfloat16", 15.7), 2),
        ("t4", product("tf32", 8.1), 2),
        ("a100", product("bfloat16", 1, SECOND_OF_TRAFFIC), 1),
        ("a100", Compute(0, 0, SECOND_OF_TRAFFIC, 1), 1),
        ("a100", Compute(0, 0, 10, 1, (), 10, 108 * 5 * 10**9), 1),
        ("a100", Compute(0, 0, 0, 25_000), 1),
        ("a100", Compute(0, 0, SECOND_OF_TRAFFIC, 1, host=HostWork(copied_nbytes=256 * 10**8)), 2),
        ("a100", Compute(0, 0, SECOND_OF_TRAFFIC, 1, host=HostWork(overlapped_nbytes=256 * 10**8)), 1),
        ("a100", Compute(0, 0, SECOND_OF_TRAFFIC, 1, host=HostWork(nbytes=40 * 10**9)), 2),
    ],
)
def test_a_gpu_takes_the_time_of_what_limits_it(run, device, compute, expected):
    """At half of the data sheet's rate for each type; a GPU computes in float32 what it has no hardware for."""
    assert run(alike(1, [compute]), compute=A100 | {"device": device}).summary["time_s"] == pytest.approx(expected)


@pytest.mark.parametrize(("workers", "expected"), [(0, 3 * (3 + 1.5)), (1, 3 + 3 + 3 + 1.5), (2, 3 + 3 * 1.5)])
def test_a_loaders_workers_load_while_the_script_computes_and_communicates(run, workers, expected):
    record = alike(2, [BatchLoad(0, workers), work(1), SUM, Wait(1)], steps=3, loads=[3.0])
    assert run(record, compute={"kind": "measured"}, backend="nccl").summary["time_s"] == seconds(expected)
    assert run(record, compute={"kind": "constant", "time": "1 s"}).summary["time_s"] == seconds(3 * 2)


@pytest.mark.parametrize(
    ("workers", "load", "expected"), [(0, 3.0, 3 * (3 + 2)), (1, 3.0, 3 * 3 + 2), (0, 0.002, 3 * 2)]
)
def test_counted_operations_wait_for_a_slow_loader(run, workers, load, expected):
    record = alike(2, [BatchLoad(0, workers), work(1), SUM, Wait(1)], steps=3, loads=[load])
    assert run(record).summary["time_s"] == seconds(expected)


def test_the_summary_says_what_was_seen_and_that_compiled_memory_is_a_bound(run):
    record = alike(2, [product("tf32", 1), product("float32", 0.01), SUM, SUM, call("all_gather", 8), Wait(1)])
    record.ranks[0].features, record.ranks[0].peak_nbytes = ["FSDP", "torch.compile"], 98 * 10**9
    result = run(record, compute=A100)
    assert result.summary["script"]["seen"] == "FSDP, torch.compile, TF32, 2 all-reduces and 1 all-gather per step"
    assert "at most 98 GB of 85.9 GB" in str(result)
    assert any("it is unknown whether the script fits" in text for text in result.summary["remarks"])


def test_a_given_time_is_that_of_the_usual_step_and_is_divided_in_proportion(run):
    usual = [work(3), SUM, work(1), Wait(1)]
    steps = [usual, [work(4), *usual], usual]
    record = record_of(*(rank_record(rank, steps, [[0, 1]]) for rank in range(2)))
    result = run(record, compute={"kind": "constant", "time": "2 s"})
    assert result.steps["time"][::2].tolist() == seconds([2.5, 7, 9.5])
    assert result.steps["compute_s"][::2].tolist() == pytest.approx([2, 4, 2])


def test_measured_compute_takes_the_seconds_of_the_record_and_gloo(run):
    summary = run(alike(2, [work(7), SUM, Wait(1), work(9)]), compute={"kind": "measured"}).summary
    assert (summary["time_s"], summary["script"]["backend"]) == (seconds(2), "gloo")


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"faults": [{"kind": "slow", "rank": 1, "at": "0 s", "factor": 3}]}, 2 * 4),
        ({"hosts": {"kinds": [{"count": 1, "speed": 1.0}, {"count": 1, "speed": 0.5}]}}, 2 * 3),
        ({"changes": [{"kind": "bandwidth_trace", "rows": [["2.5 s", "*", "0.25 MB/s"]]}]}, 2 + 5),
    ],
    ids=["a straggler", "a slower device", "slower links"],
)
def test_the_rest_of_the_scenario_applies(run, changes, expected):
    record = alike(2, [work(1), SUM, Wait(1)], steps=2)
    assert run(record, **changes).summary["time_s"] == seconds(expected)


def test_copies_of_one_rank_take_the_group_clock_and_the_time_of_all_ranks(run):
    def ranks(chosen):
        steps = [[work(1), call("all_gather", 8 * MB), Wait(1), call("all_reduce", MB, group=1), Wait(1)]] * 2
        return [rank_record(r, steps, [range(r // 8 * 8, r // 8 * 8 + 8), range(r % 8, 40, 8)]) for r in chosen]

    copied = ScriptRecord(world_size=40, has_values=False, torch="2", ranks=ranks([0]), copies=[0] * 40)
    quick, whole = run(copied).summary, run(record_of(*ranks(range(40))), trace="steps").summary
    assert ("group clock" in quick["ways"], "group clock" in whole["ways"]) == (True, False)
    assert quick["time_s"] == pytest.approx(whole["time_s"]) == seconds(2 * (1 + 7 + 1.6))
    assert quick["bytes"]["sent"] == whole["bytes"]["sent"]


@pytest.mark.parametrize(
    ("loss", "expected"), [(500.0, "the training loss rose from 1 to 500"), ("nan", "the script's loss is NaN")]
)
def test_a_script_gets_the_common_warnings_but_no_advice_about_its_stand_ins(run, loss, expected):
    logged = [LoggedMetrics(step, {"test_loss": 2.0}) for step in (2, 4)]
    record = alike(2, [work(1), SUM, Wait(1)], steps=4, logged=logged)
    for rank in record.ranks:
        for index, step in enumerate(rank.steps):
            step.losses[:] = [loss if index else 1.0]
    summary = run(record, global_batch_size=64, compute={"kind": "constant", "time": "1 s"}).summary
    assert summary["remark_codes"] == ["diverged"]
    assert expected in summary["remarks"][-1]
    assert "optimizer" not in summary["remarks"][-1]


@pytest.mark.parametrize(
    ("backend", "world_size", "has_pauses"),
    [("nccl", 4, True), ("gloo", 17, True), ("gloo", 2, False)],
    ids=["nccl", "whole parts", "gloo's own messages"],
)
def test_the_preset_gloo_pauses_a_scripts_all_reduce(backend, world_size, has_pauses, tmp_path):
    nbytes, latency = 2**25, 0.005
    record = alike(world_size, [call("all_reduce", nbytes), Wait(1)])
    keys = {"backend": backend, "topology": star("1 Gbit/s", f"{latency} s")}
    linux, gloo = (
        run_record(record, tmp_path / name, network={"tcp": name}, **keys).summary["time_s"]
        for name in ("linux", "gloo")
    )
    num_pauses = 2 * (1 - 1 / world_size) * nbytes / (2.7 * 2**20)
    assert gloo - linux == pytest.approx(has_pauses * num_pauses * 2 * latency, rel=0.1)


def test_a_record_that_is_timed_on_another_gpu_says_so(run, caplog):
    result = run(structs.replace(alike(1, [work(1)]), gpu="NVIDIA A100-SXM4-80GB"), compute=A100)
    what_if(result.folder, ["compute.device=v100"])
    assert "on the Tesla V100-SXM2-32GB it may choose other types" in caplog.text
