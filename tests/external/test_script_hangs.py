"""Scripts that would hang or train wrongly on a cluster, executed by PyTorch."""

from __future__ import annotations

import re

import pytest
from builders.script_records import script_scenario

import psgdsim
from psgdsim.base.errors import Deadlock

pytest.importorskip("torch")

HANGS = {
    "evaluation": r"step 3 cannot finish: rank 0 is in broadcast at \S+:30, and rank 1 in barrier at \S+:31\n",
    "shapes": r"step 3 cannot finish: rank 0 is in all_gather at \S+:37 with float32\[2\], and rank 1 .*float32\[3\]\n",
    "receives": r"step 1 cannot finish: rank 0 is in recv from rank 1 at \S+:42, and rank 1 in recv from rank 0 at",
    "uneven": r"step 6 cannot finish: rank 0 has ended after 5 steps, and rank 1 is in \w+ at \S+:20\n",
}


def run(way, folder, mode="sim", **settings):
    return psgdsim.run(script_scenario("mistaken.py", way, **settings), mode=mode, out=folder, quiet=True, check=False)


def mistakes(result):
    assert result.error is None
    return [text for text in result.summary["remarks"] if re.search("drift|same batches|no_sync|never finish", text)]


@pytest.mark.parametrize("values", [True, False], ids=["values", "fake"])
@pytest.mark.parametrize("way", HANGS)
def test_a_hang_ends_the_run_and_names_the_line_of_each_rank(way, values, tmp_path):
    error = run(way, tmp_path, values=values).error
    assert isinstance(error, Deadlock)
    assert re.match(HANGS[way], str(error))


def test_a_hang_is_found_in_real_mode(tmp_path, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    assert re.match(HANGS["evaluation"], str(run("evaluation", tmp_path, "real").error))


def test_a_hang_is_found_among_many_ranks_without_values(tmp_path):
    error = run("evaluation", tmp_path, values=False, world_size=512).error
    assert re.match(HANGS["evaluation"].replace("rank 1", "rank 511"), str(error))


@pytest.mark.parametrize(
    ("way", "values", "expected"),
    [
        ("bypass", True, [r":15 drift apart: 0.weight differs between the ranks in step 2; .* bypasses DDP"]),
        ("bypass", False, [r":15 drift apart: 0.weight differs between the ranks in step 2; .* bypasses DDP"]),
        ("own rate", True, [r"drift apart: 0.weight differs .* step 2; DDP has averaged the gradients"]),
        (
            "wasteful",
            True,
            [r"the same batches at \S+:20", r"in all 2 backward passes of a step, at \S+:20; .*no_sync"],
        ),
        ("local", True, []),
        ("local", False, []),
        ("join", True, []),
    ],
)
def test_a_silent_mistake_is_named_and_a_correct_script_gets_no_warning(way, values, expected, tmp_path):
    result = run(way, tmp_path, values=values)
    assert any("sleeps for 0.5 s" in text for text in result.summary["remarks"]) == (way == "local")
    found = mistakes(result)
    assert len(found) == len(expected), found
    assert all(map(re.search, expected, found)), found


LARGER_BUFFER = """
import sys, torch, torch.distributed as dist
dist.init_process_group()
weight = torch.ones(2 + dist.get_rank(), device=sys.argv[1], requires_grad=True)
weight.sum().backward()
(dist.recv if dist.get_rank() else dist.send)(weight.grad, 1 - dist.get_rank())
torch.optim.SGD([weight]).step()
"""


@pytest.mark.parametrize(("device", "hangs"), [("cpu", False), ("cuda", True)])
def test_only_on_gpus_a_message_must_fill_its_buffer(device, hangs, tmp_path):
    (tmp_path / "send.py").write_text(LARGER_BUFFER, encoding="utf-8")
    result = psgdsim.run(script_scenario(tmp_path / "send.py", device), out=tmp_path / "run", quiet=True, check=False)
    assert type(result.error) is (Deadlock if hangs else type(None))
