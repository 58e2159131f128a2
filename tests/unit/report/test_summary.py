"""A run's summary: its method, workers and network, its kinds of time, and the next command."""

from __future__ import annotations

import pytest
from builders.scenarios import star

from psgdsim.base.output.display import as_text
from psgdsim.report.run_setup import method_name
from psgdsim.report.summary import summary_blocks, summary_rows

SCENARIO = {
    "strategy": {"kind": "from_a_plugin", "period": 4, "other": 1},
    "codec": {"kind": "identity"},
    "topology": star("1 Gbit/s", "1 ms"),
    "compute": {"kind": "constant", "time": "0 s"},
}
SUMMARY = {"status": "completed", "mode": "sim", "world_size": 4, "num_servers": 1, "steps": 3, "time_s": 1.5}
TIMELINE = {"trace.json": '{"traceEvents": [{"cat": "compute"}]}'}
CHECKPOINT = {"checkpoints/step-2.safetensors": ""}


def test_a_simulation_names_its_setup_and_its_assumptions():
    assert summary_rows(SUMMARY | {"assumed": {"server_rate": "10 GB/s", "tcp": "warm"}}, SCENARIO) == {
        "status": "completed",
        "mode": "simulation",
        "method": "from_a_plugin (period: 4), no codec",
        "workers": "4, and 1 server",
        "network": "star, 1 Gbit/s, latency 1 ms",
        "assumed": "server_rate 10 GB/s, tcp warm",
        "steps": "3",
        "simulated time": "1.5 s",
    }


def test_a_real_run_has_the_scenarios_network_only_if_it_is_emulated():
    real = SUMMARY | {"mode": "real", "machines": ["127.0.0.1 (a, process 1)", "127.0.0.1 (a, process 2)"]}
    rows = summary_rows(real, SCENARIO)
    assert (rows["network"], rows["measured time"]) == ("loopback on one machine, not the scenario's topology", "1.5 s")
    assert not {"compute", "simulated time"} & rows.keys()
    emulated = summary_rows(real, SCENARIO | {"real": {"emulate": "user"}})
    assert (emulated["network"], "emulated" in emulated["mode"]) == ("star, 1 Gbit/s, latency 1 ms", True)


@pytest.mark.parametrize(
    ("codec", "name"),
    [
        ({"kind": "top_k", "ratio": 0.01, "k": 100}, "top_k (k: 100)"),
        (
            {"kind": "chain", "codecs": [{"kind": "sign"}, {"kind": "cast", "dtype": "f"}]},
            "chain of sign and cast (dtype: f)",
        ),
        ({"kind": "layers", "layers": {"*": {"kind": "sign"}}}, "layers"),
        ({"kind": "own", "codec": "gzip"}, "own (codec: gzip)"),
    ],
)
def test_a_codec_is_named_with_what_it_wraps(codec, name):
    assert method_name({"kind": "ssgd"}, codec) == f"ssgd, codec {name}"


def last_line(tmp_path, summary, files):
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    line = as_text(summary_blocks(SUMMARY | summary, tmp_path)).splitlines()[-1]
    return line.replace(repr(str(tmp_path)), "'RUN'").replace(str(tmp_path), "RUN")


@pytest.mark.parametrize(
    ("summary", "files", "command"),
    [
        ({}, TIMELINE, "psgdsim explain RUN"),
        ({}, {"trace.json": '{"traceEvents": []}'}, "psgdsim report RUN"),
        ({}, {"scenario.yaml": "[damaged"}, "psgdsim report RUN"),
        ({}, TIMELINE | CHECKPOINT, "psgdsim explain RUN"),
        ({"status": "stopped"}, TIMELINE | CHECKPOINT, "psgdsim resume RUN"),
        ({"status": "killed"}, {}, "psgdsim resume RUN"),
        ({"status": "running"}, CHECKPOINT, "psgdsim dashboard RUN"),
    ],
)
def test_the_next_command_fits_the_run(tmp_path, command_line, summary, files, command):
    assert last_line(tmp_path, summary, files).partition(": ")[2] == command


def test_next_step_hint_in_python_is_a_function_call(tmp_path):
    assert last_line(tmp_path, {}, TIMELINE) == "next, see where the time went: psgdsim.explain('RUN')"
    assert last_line(tmp_path, {}, {"trace.json": "{}"}).endswith("""psgdsim.save_report('RUN', out="report.html")""")


def test_a_failure_without_a_checkpoint_suggests_nothing(tmp_path):
    assert last_line(tmp_path, {"status": "failed"}, TIMELINE).split() == ["folder", "RUN"]
