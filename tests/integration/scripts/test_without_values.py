"""Scripts on fake tensors: their record equals that with values, and their memory that of PyTorch's allocator."""

from __future__ import annotations

import itertools
import runpy
from pathlib import Path

import pytest
from builders.scenarios import star

import psgdsim
from psgdsim.errors import ScenarioError
from psgdsim.scripts import record as records
from psgdsim.scripts.record import Call, Compute, flatten_entries

pytestmark = pytest.mark.extra

SCRIPTS = Path(__file__).parents[2] / "support" / "scripts"


def run(folder, script, world_size, *args, values=False):
    pytest.importorskip("torch")
    scenario = {
        "name": "script",
        "world_size": world_size,
        "script": {"path": str(script), "args": [*map(str, args)], "values": values},
        "topology": star("10 Gbit/s", "10 us"),
        "compute": {"kind": "flops", "device": "a100"},
    }
    return psgdsim.run(scenario, out=folder / "run")


def work_of(result):
    """Return the calls and the FLOPs of each step of each rank."""

    def of_step(own, step):
        entries = list(flatten_entries(own.patterns[step.pattern]))
        calls = [each for each in entries if isinstance(each, Call)]
        return calls, sum(each.flops for each in entries if isinstance(each, Compute))

    return [[of_step(own, step) for step in own.steps] for own in records.read(result.folder).ranks]


@pytest.fixture(scope="module")
def all_ways(tmp_path_factory):
    return run(tmp_path_factory.mktemp("all_ways"), SCRIPTS / "all_ways.py", 2)


def test_script_without_values_records_collectives_sends_and_receives(all_ways):
    ops = {call.op for calls, _ in work_of(all_ways)[0] for call in calls}
    assert ops >= {"all_reduce", "all_gather", "reduce_scatter", "send", "recv"}
    assert all_ways.summary["final"]["train_loss"] is None


def test_the_record_equals_that_with_values(all_ways, tmp_path):
    with_values = run(tmp_path, SCRIPTS / "all_ways.py", 2, values=True)
    for steps, expected in zip(work_of(all_ways), work_of(with_values), strict=True):
        for number, (step, with_its_values) in enumerate(zip(steps, expected, strict=True), 1):
            assert step == with_its_values, f"step {number}: {step} and {with_its_values}"
    for key in ("bytes", "samples"):
        assert all_ways.summary[key] == with_values.summary[key]
    assert all_ways.summary["time_s"] == pytest.approx(with_values.summary["time_s"], rel=0.01)


@pytest.fixture(scope="module")
def habits(tmp_path_factory):
    folder = tmp_path_factory.mktemp("habits")
    (folder / "weights.bin").write_text("trained", encoding="utf-8")
    return run(folder, SCRIPTS / "habits.py", 256, folder / "weights.bin")


def test_two_processes_stand_for_many_ranks(habits):
    assert sorted(file.name for file in (habits.folder / "output").iterdir()) == ["rank_0.txt", "rank_255.txt"]
    assert "group clock" in habits.summary["ways"]


def test_a_rank_gets_objects_and_counts_but_stand_ins_for_values(habits):
    printed = (habits.folder / "output" / "rank_255.txt").read_text(encoding="utf-8")
    assert "['run of rank 0'] 256 256 tensor(1.) 1.0 1.0 1.0\n" in printed
    reads = [text.partition("habits.py:")[2] for text in habits.summary["remarks"] if "reads a value" in text]
    assert [text.rpartition(" ")[2] for text in reads] == ["True", "False", "False", "1.0"]


def test_a_checkpoint_is_left_alone(habits):
    assert (habits.folder.parent / "weights.bin").read_text(encoding="utf-8") == "trained"
    assert [file.name for file in habits.folder.parent.glob("weights*")] == ["weights.bin"]
    assert any("saves a checkpoint of at least 2.10 MB, which is neither" in text for text in habits.summary["remarks"])


def test_the_peak_memory_is_that_of_a_hand_count(habits):
    # Weights, two moments and the last layer's gradient; the input, Tanh's output, and the gradients around Tanh.
    layer, activation = 4 * 512 * 513, 4 * 4096 * 512
    assert habits.summary["script"]["peak_nbytes"] == pytest.approx(7 * layer + 4 * activation, rel=1e-3)


def test_the_peak_memory_is_that_of_the_allocator(habits):
    import torch

    train = runpy.run_path(str(SCRIPTS / "habits.py"))["train"]
    with torch.autograd.profiler.profile(profile_memory=True) as profile:
        train(lambda _: None)
    events = [event for event in profile.kineto_results.events() if event.name() == "[memory]"]
    events.sort(key=lambda event: event.start_ns())
    sizes = list(itertools.accumulate(event.nbytes() for event in events))
    after_resize = sizes[sizes.index(0) :]
    assert habits.summary["script"]["peak_nbytes"] == pytest.approx(max(after_resize), rel=1e-3)


def test_a_shape_that_depends_on_values_is_refused_with_its_line(tmp_path):
    script = tmp_path / "routing.py"
    script.write_text("import torch\nscores = torch.randn(1000, 1000)\nscores[scores > 0]\n", encoding="utf-8")
    with pytest.raises(ScenarioError, match=r"routing\.py:3: a boolean mask gives a result whose size depends on val"):
        run(tmp_path, script, 1)
