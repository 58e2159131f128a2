"""Records that release bba5c55 wrote, before steps were fused, are replayed."""

from pathlib import Path

import pytest

import psgdsim
from psgdsim.runs.replay import Divergence

RECORDS = Path(__file__).parent / "unfused_records"


@pytest.mark.parametrize(
    ("name", "expected"), [("fedavg", [0.859375, 1.421875]), ("local_sgd", [0.75, 1.75]), ("all_reduce", [0.75, 1.75])]
)
def test_an_old_record_is_replayed_with_its_own_calls(name, expected, monkeypatch):
    found = psgdsim.replay(RECORDS / name)
    assert (found.is_complete, found.models[0]["w"].tolist()) == (True, expected)
    assert found.num_hashed == sum(found.kernels.values())
    monkeypatch.setattr("psgdsim.runs.replay.run.task_for_record", lambda task, _begin: task)
    with pytest.raises(Divergence):
        psgdsim.replay(RECORDS / name)
