"""Each scenario key declares what it affects, and the declarations are true."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import pytest
from pydantic import Field

import psgdsim
from psgdsim.scenario import Scenario, schema
from psgdsim.scenario.declarations import key, keys_where

OTHER_CLOCKS: Final[dict[str, Any]] = {
    "topology": {"kind": "star", "bandwidth": "3 Mbit/s", "latency": "7 ms"},
    "hosts": {"servers": "beside"},
    "network": {"message_overhead": {"cpu": "1 ms"}},
    "changes": [{"kind": "periodic", "links": "*", "period": "1 ms", "low": 0.1}],
    "compute": {"kind": "constant", "time": "17 ms"},
    "codec_rate": "1 MB/s",
    "server_rate": "1 MB/s",
}


def test_every_key_has_a_declaration() -> None:
    assert keys_where(Scenario, lambda _: True) == set(Scenario.model_fields)


def test_a_key_without_a_declaration_is_refused() -> None:
    class Wider(Scenario):
        price: float = Field(0.0, description="per hour")

    with pytest.raises(TypeError, match="the scenario key 'price' has no declaration"):
        keys_where(Wider, lambda _: True)


def test_a_declaration_is_all_that_a_new_key_needs() -> None:
    class Wider(Scenario):
        jitter: float = key("clock", "of each link", default=0.0, on_resume="free")

    assert keys_where(Wider, lambda each: each.affects == "clock") == {*schema.TIME_KEYS, "jitter"}
    assert keys_where(Wider, lambda each: each.on_resume != "fixed") == {*schema.CHANGEABLE_ON_RESUME, "jitter"}
    assert Wider.model_fields["jitter"].description == "of each link"


def test_stored_runs_keep_their_fingerprints_and_may_be_resumed_as_before() -> None:
    assert {"name", "sweep"} == schema.NO_EFFECT_KEYS
    assert {"epochs", "max_steps", "max_time", "target", "target_accuracy"} <= schema.STOP_RULES
    assert {"checkpoint", "real"} <= schema.CHANGEABLE_ON_RESUME - schema.STOP_RULES


@pytest.mark.parametrize("name", sorted(schema.TIME_KEYS))
def test_a_key_of_the_clock_changes_the_time_and_no_value(name: str, tiny: dict[str, Any], tmp_path: Path) -> None:
    keys = tiny | {"world_size": 4, "strategy": {"kind": "parameter_server"}, "codec": {"kind": "sign"}}
    before = psgdsim.run(keys, out=tmp_path / "before").summary
    after = psgdsim.run(keys | {name: OTHER_CLOCKS[name]}, out=tmp_path / "after").summary
    assert after["params_sha256"] == before["params_sha256"]
    assert after["time_s"] != before["time_s"]
