"""`psgdsim.estimate`: its rows by hand, as runs, and with each kind of input."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from matplotlib.figure import Figure
from typer.testing import CliRunner

import psgdsim
from psgdsim import scenario
from psgdsim.base.output.terminal import TextLayout
from psgdsim.cli.app import app
from psgdsim.core.compute_times.gpus import GPU_SHEETS
from psgdsim.errors import PsgdsimError
from psgdsim.planning.estimates.bandwidth import required_bandwidth
from psgdsim.planning.estimates.gpu_types import read_device_name
from psgdsim.report.fidelity.job import fit_steps

FEW_LAYERS = {"model.layers": 4, "model.width": 4096}
SITES = {"sites": 2, "gpus": 2, "bandwidth": "2 Gbit/s", "period": 8, "overrides": FEW_LAYERS}
METHODS = [
    "DDP",
    "DDP, 16 bits",
    "PowerSGD",
    "FSDP",
    "HSDP",
    "HSDP, 8 bits",
    "DiLoCo",
    "streaming DiLoCo",
    "SparseLoCo",
]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_hsdp_and_diloco_estimates_match_hand_calculations() -> None:
    found = psgdsim.estimate("8B", sites=4, gpus=16, tokens="1T", methods=["hsdp", "diloco"])
    compute = (6 * 8e9 + 12 * 40 * 4096 * 4096) * 16_384 / (0.4 * 989e12)
    exchange = 2 * 3 / 4 * 16 * 8e9 / (10e9 * 1448 / 1514)
    hsdp, diloco = found
    assert (hsdp.micro_batch, hsdp.recomputes, diloco.micro_batch, diloco.recomputes) == (2, False, 4, True)
    assert hsdp.seconds_per_step == pytest.approx(2 / 3 * compute + exchange + 40 * 0.02, rel=0.01)
    assert diloco.seconds_per_step == pytest.approx(1.25 * compute + 2 * exchange / 100, rel=0.015)
    assert diloco.utilisation == pytest.approx(1.25 * compute / diloco.seconds_per_step)
    assert diloco.days == pytest.approx(1e12 / 2**20 * diloco.seconds_per_step / 86_400)
    assert diloco.break_even == pytest.approx(hsdp.seconds_per_step / diloco.seconds_per_step)
    activations = 2 * ((8e9 - 128_256 * 4096) / 4096 + 7 * 40 * 4096)
    assert hsdp.memory == pytest.approx(8e9 + 1.6e9 + 1e9 + 8192 * (activations + 12 * 128_256), rel=0.001)
    assert diloco.memory == pytest.approx(10e9 + 1.6e9 + 1e9 + 16_384 * (2 * 40 * 4096 + 12 * 128_256), rel=0.001)
    assert (hsdp.bandwidth_for_90, hsdp.bound_by, diloco.library) == (None, "site link", "torchft")
    assert "predicts time, not quality" in str(found)


@pytest.mark.parametrize("method", METHODS)
def test_a_row_is_the_steady_step_of_its_scenario(method: str) -> None:
    [row] = psgdsim.estimate("1B", methods=method, batch_size=8, **SITES)
    summary = psgdsim.run(row.scenario, overrides="trace=steps", quiet=True).summary
    assert row.seconds_per_step == pytest.approx(summary["step_s"], rel=0.01)
    assert row.utilisation == pytest.approx(summary["utilisation"], rel=0.01)


@pytest.mark.parametrize("delay", [0, 1, 3])
def test_streaming_diloco_estimate_matches_the_simulated_step_time(delay: int) -> None:
    strategy = {"kind": "streaming_diloco", "period": 20, "fragments": 3, "delay": delay}
    [row] = psgdsim.estimate(
        "1B", sites=2, gpus=1, methods="your scenario", overrides=FEW_LAYERS | {"strategy": strategy}
    )
    assert row.seconds_per_step == pytest.approx(psgdsim.run(row.scenario, quiet=True).summary["step_s"])


@pytest.mark.parametrize("method", ["DDP", "DiLoCo", "streaming DiLoCo"])
def test_the_needed_bandwidth_gives_nine_tenths(method: str) -> None:
    job = SITES | {"latency": "10 us", "methods": method}
    [row] = psgdsim.estimate("1B", **job)
    [again] = psgdsim.estimate("1B", **job | {"bandwidth": f"{row.bandwidth_for_90} bit/s"})
    assert again.utilisation == pytest.approx(0.9, abs=0.01)


@pytest.mark.parametrize("method", ["HSDP, 8 bits", "DiLoCo"])
def test_the_needed_bandwidth_holds_where_a_row_may_recompute(method: str) -> None:
    job = {"sites": 4, "gpus": 16, "methods": method}
    [row] = psgdsim.estimate("8B", **job)
    [again] = psgdsim.estimate("8B", bandwidth=f"{row.bandwidth_for_90} bit/s", **job)
    assert again.utilisation == pytest.approx(0.9, abs=0.01)


@pytest.mark.parametrize(
    ("method", "unit", "more"),
    [("DiLoCo", 1, {}), ("DiLoCo", 1, {"period": 1}), ("streaming DiLoCo", 4, {}), ("DiLoCo", 1, {"stragglers": "1%"})],
)
def test_the_needed_period_is_the_first_with_nine_tenths(method: str, unit: int, more: dict) -> None:
    job = SITES | {"methods": method, "period": 100} | more
    [row] = psgdsim.estimate("1B", **job)
    enough, short = (psgdsim.estimate("1B", **job | {"period": row.period_for_90 - less})[0] for less in (0, unit))
    assert short.utilisation < 0.9 <= enough.utilisation


@pytest.mark.parametrize(
    ("method", "options", "limit"),
    [
        ("DDP", {"gpus": 8}, "compute"),
        ("DDP", {"gpus": 16, "bandwidth": "10 Gbit/s"}, "machine link"),
        ("DDP", {"gpus": 2, "device": "t4", "batch_size": 1, "context": 128}, "GPU link"),
        ("DDP", {"sites": 2, "bandwidth": "1 Gbit/s"}, "site link"),
        ("DDP", {"sites": 2, "gpus": 1, "bandwidth": "100 Gbit/s", "tcp": "linux"}, "TCP window"),
        ("DDP", {"sites": 8, "gpus": 1, "bandwidth": "1 Tbit/s", "latency": "0.2 s", "tcp": "unlimited"}, "latency"),
        ("DDP, 16 bits", {"gpus": 2, "overrides": FEW_LAYERS | {"codec_rate": "1 GB/s"}}, "codec"),
        ("DiLoCo", {"device": "h100,a100"}, "slower GPUs"),
        ("DDP", {"gpus": 8, "stragglers": "5%"}, "stragglers"),
        ("HSDP", {"bandwidth": "10 Gbit/s,1 Gbit/s"}, "link of site 2"),
    ],
)
def test_a_row_names_its_limit(method: str, options: dict, limit: str) -> None:
    [row] = psgdsim.estimate("1B", methods=method, **{"overrides": FEW_LAYERS} | options)
    assert row.bound_by == limit


@pytest.mark.parametrize("start", [1e6, 1e9, 1e13])
def test_the_search_passes_a_kink_from_either_side(start: float) -> None:
    def overlapped(rate: float) -> float:
        return 1 / max(1 + 1e7 / rate, 1 / 3 + 7e9 / rate)

    assert required_bandwidth(overlapped, start, overlapped(start)).bandwidth == pytest.approx(9e9, rel=0.02)
    assert required_bandwidth(lambda _: 0.5, start, 0.5) == (None, pytest.approx(0.5))
    assert required_bandwidth(lambda _: 0.95, start, 0.95).bandwidth == 0


def test_the_baseline_fits_into_memory() -> None:
    found = psgdsim.estimate(
        "8B", gpus=16, bandwidth="10 Gbit/s", batch_size=16, methods=["DDP", "FSDP"], overrides=FEW_LAYERS
    )
    ddp, fsdp = found
    assert ddp.seconds_per_step < fsdp.seconds_per_step
    assert (ddp.fits, fsdp.fits, fsdp.break_even) == (False, True, 1)


def test_a_method_without_two_islands_is_left_out_with_its_reason() -> None:
    found = psgdsim.estimate("30B", methods=["FSDP", "DiLoCo"], overrides=FEW_LAYERS)
    assert [row.method for row in found] == ["FSDP"]
    assert found.notes[0] == "Left out: DiLoCo: all GPUs form one island (island=)."


def test_a_stated_bandwidth_counts() -> None:
    job = {"gpus": 32, "batch_size": 2, "context": 2048, "methods": "FSDP", "recompute": False, "tokens": "1T"}
    found = psgdsim.estimate(12_853_954_560, bandwidth="1600 Gbit/s", **job)
    [default] = psgdsim.estimate(12_853_954_560, **job)
    assert found[0].tokens_per_second == pytest.approx(153_960, rel=0.05)  # llm-foundry
    assert found[0].seconds_per_step < default.seconds_per_step


def test_the_first_table_fits_80_columns_with_all_its_columns() -> None:
    job = {"gpus": 64, "batch_size": 1, "bandwidth": "3200 Gbit/s", "tokens": "2T", "overrides": {"model.layers": 12}}
    found = psgdsim.estimate("13B", methods=["FSDP", "streaming DiLoCo"], **job)
    assert len(found) == len(found.to_pandas()) == 2
    text = found.text(TextLayout(width=200))
    first = text.partition("\n\n")[0]
    assert all(word in first for word in ("days", "recomputing"))
    assert max(map(len, first.splitlines())) <= 80
    assert "tokens/s" in text


def test_diloco_sends_the_stored_float32_as_torchft_does() -> None:
    link = {"sites": 2, "gpus": 1, "bandwidth": "50 Mbit/s", "latency": "10 ms"}
    [row] = psgdsim.estimate(51_192_320, period=1, methods="diloco", step_time="0.81 s", **link)
    assert row.seconds_per_step == pytest.approx(36.4, rel=0.05)  # github.com/Neumann-Labs/ft-diloco


def test_a_measured_step_includes_the_traffic_within_an_island() -> None:
    job = {"sites": 2, "gpus": 16, "local_bandwidth": "10 Gbit/s", "bandwidth": "1 Gbit/s", "latency": "0 s"}
    diloco, streaming = psgdsim.estimate("1B", step_time="20 s", methods=["DiLoCo", "streaming DiLoCo"], **job)
    assert diloco.seconds_per_step == pytest.approx(20 + 32 / 100, rel=0.001)
    assert streaming.utilisation == pytest.approx(1, abs=0.001)
    assert (diloco.tokens_per_second, diloco.fits, diloco.micro_batch) == (None, None, None)
    [images] = psgdsim.estimate("25M", step_time="0.1 s", gpus=1, batch_size=256, context=1, methods="DDP")
    assert images.tokens_per_second == pytest.approx(2560)


def test_adapters_are_summed_during_the_backward_pass() -> None:
    job = {"lora": 8, "gpus": 16, "bandwidth": "10 Gbit/s", "context": 1024, "batch_size": 8, "methods": "DDP"}
    at_once, in_two = (psgdsim.estimate("1B", accumulation=num, **job)[0] for num in (1, 2))
    assert at_once.seconds_per_step <= in_two.seconds_per_step


def test_streaming_with_an_exchange_in_every_step_has_its_step_and_a_period() -> None:
    [row] = psgdsim.estimate("1B", methods="streaming DiLoCo", **SITES | {"period": 4})
    summary = psgdsim.run(row.scenario, overrides="trace=steps", quiet=True).summary
    assert row.seconds_per_step == pytest.approx(summary["step_s"], rel=0.01)
    assert row.period_for_90 > 4


def test_any_gpu_is_given_by_its_peak_and_memory() -> None:
    [named] = psgdsim.estimate("3B", gpus=1, device="a10", methods="DDP", lora=8)
    [other] = psgdsim.estimate("3B", gpus=1, tflops=125, memory="23028 MiB", methods="DDP", lora=8)
    assert other.seconds_per_step == pytest.approx(named.seconds_per_step)
    assert (other.fits, other.max_micro_batch) == (True, named.max_micro_batch)


def test_steps_within_a_site_leave_the_links_between_sites() -> None:
    job = {"gpus_per_machine": 1, "methods": "DDP", "overrides": FEW_LAYERS}
    steps = {num: psgdsim.estimate("1B", gpus=num, mfu=0.2, bandwidth="25 Gbit/s", **job)[0] for num in (1, 2, 4)}
    Path("steps.csv").write_text(
        "\n".join(["gpus,tokens/s", *(f"{n},{r.tokens_per_second}" for n, r in steps.items())])
    )
    [fitted] = psgdsim.estimate("1B", sites=2, gpus=4, steps="steps.csv", **job)
    topology = scenario.read(fitted.scenario).topology.parameters
    assert (topology["bandwidth"], topology["local_bandwidth"]) == (10e9, pytest.approx(25e9, rel=0.01))
    assert fitted.seconds_per_step * fitted.utilisation == pytest.approx(steps[1].seconds_per_step, rel=0.01)


@pytest.mark.parametrize("more", [{}, {"timed_as": {"parameters": 10**8}}, {"strategy": {"kind": "sgp"}}])
def test_a_scenario_that_trains_keeps_its_step(more: dict) -> None:
    changes = {"world_size": 2, "epochs": None, "max_steps": 2, "compute": {"kind": "constant", "time": "5 ms"}} | more
    [row] = psgdsim.estimate("ring_8nodes", overrides=changes, methods="your scenario")
    summary = psgdsim.run("ring_8nodes", overrides=changes, quiet=True).summary
    assert row.seconds_per_step == pytest.approx(summary["time_s"] / 2, rel=0.01)
    assert (row.tokens_per_second, row.fits) == (None, None)


@pytest.mark.parametrize("strategy", [{"kind": "fedavg"}, {"kind": "parameter_server", "sync": "async"}])
def test_a_step_of_another_size_is_left_out(strategy: dict) -> None:
    changes = {"world_size": 2, "strategy": strategy, "network.model": "fifo"}
    found = psgdsim.estimate("ring_8nodes", overrides=changes, methods=["DDP", "your scenario"])
    assert [row.method for row in found] == ["DDP"]
    assert "its step is not one batch of each worker" in found.notes[0]


def test_frozen_parameters_take_memory_and_are_not_summed() -> None:
    changes = ["world_size=2", "model.lora={rank: 2, targets: ['*']}", "timed_as={parameters: 100000000}"]
    changes.append("compute={kind: constant, time: 5 ms}")
    summary = psgdsim.run("ring_8nodes", overrides=[*changes, "max_steps=1"], quiet=True).summary
    [row] = psgdsim.estimate("ring_8nodes", overrides=changes, methods="your scenario")
    assert row.seconds_per_step == pytest.approx(summary["time_s"], rel=0.01)
    assert row.memory == pytest.approx(4e8, rel=0.01)
    fit = fit_steps("ring_8nodes", {2: summary["time_s"]}, overrides=changes)
    fitted = scenario.read("ring_8nodes", [f"topology.bandwidth={fit.settings['topology']['bandwidth']}"])
    assert fitted.topology == scenario.read("ring_8nodes").topology


def test_the_sites_of_a_scenario_become_islands_and_its_faults_are_named() -> None:
    [row] = psgdsim.estimate("1B", sites=2, gpus=16, methods="DiLoCo", overrides=FEW_LAYERS)
    fault = {"faults": [{"kind": "crash", "rank": 1, "at": "1 s"}]}
    found = psgdsim.estimate(row.scenario, methods=["DiLoCo", "your scenario"], overrides=fault)
    assert [each.seconds_per_step for each in found] == [row.seconds_per_step] * 2
    assert found.assumptions["ignored"].startswith("faults")


def test_a_codec_changes_the_named_method() -> None:
    changes = FEW_LAYERS | {"codec": {"kind": "block_quantize", "bits": 8}}
    plain, changed = psgdsim.estimate("1B", methods="DiLoCo", **SITES | {"overrides": changes})
    assert (changed.method, changed.memory) == ("DiLoCo, changed", plain.memory)
    assert scenario.read(changed.scenario).strategy.parameters["algorithm"] == "direct"
    assert 1 / changed.utilisation - 1 == pytest.approx((1 / plain.utilisation - 1) / 4, rel=0.1)


def test_titles_that_look_like_a_comment_are_not_read_as_seconds() -> None:
    Path("raw.csv").write_text("# GPUs,Throughput (T/s)\n8,38000\n16,77000\n")
    with pytest.raises(PsgdsimError, match="a comment names a throughput"):
        psgdsim.estimate("1B", steps="raw.csv")


def test_an_edited_scenario_is_never_replaced() -> None:
    job = {"methods": "DDP", "overrides": FEW_LAYERS}
    first = psgdsim.estimate("1B", **job)
    assert psgdsim.estimate("1B", **job).folder == first.folder
    first[0].scenario.write_text("mine")
    assert psgdsim.estimate("1B", **job).folder == Path("runs/1B-estimate-2")
    with pytest.raises(PsgdsimError, match=r"ddp\.yaml holds another scenario"):
        psgdsim.estimate("1B", out=first.folder, **job)
    assert first[0].scenario.read_text() == "mine"


def test_the_plot_passes_through_the_row() -> None:
    found = psgdsim.estimate("1B", methods="HSDP", over=["1 Gbit/s", "2 Gbit/s"], **SITES)
    curve = found.plot(Figure().subplots()).lines[0]
    assert curve.get_xydata()[1].tolist() == [2e9, 100 * found["hsdp"].utilisation]
    assert "HSDP" in (found.folder / "utilisation.svg").read_text()
    assert ">HSDP</td>" in found._repr_html_()


def test_the_command_prints_only_rows_as_json() -> None:
    result = CliRunner().invoke(app, ["estimate", "124M", "--gpus", "1", "--method", "ddp", "--json"])
    [row] = json.loads(result.stdout)
    assert (row["method"], row["utilisation"]) == ("DDP", pytest.approx(1))
    assert row["seconds_per_step"] == pytest.approx((6 * 124e6 + 12 * 12 * 1024 * 4096) * 16_384 / 395.6e12)
    assert Path(row["scenario"]).is_file()
    assert "(--mfu)" in result.stderr


@pytest.mark.parametrize(
    ("model", "options", "message"),
    [
        ("8", {}, "model: expected 100k to 10T parameters, such as 8B; got '8'"),
        ("config.json", {}, "config.json: cannot be read"),
        (None, {}, "model: expected a size"),
        ("1B", {"device": "h10"}, "device: unknown device 'h10'; did you mean 'h100'"),
        ("1B", {"device": "V100-16GB"}, "the closest is 'v100', with 32 GiB .* tflops= and memory= describe any other"),
        ("1B", {"device": "A10G"}, "the closest is 'a10'"),
        ("1B", {"device": "a10", "tflops": 70}, "tflops: expected either it or device="),
        ("1B", {"tflops": 7e13}, "tflops: expected the peak in TFLOP/s"),
        ("1B", {"memory": 24}, "memory: expected a size with its unit"),
        ("1B", {"gpus": "1,024"}, "gpus: expected commas only between sites"),
        ("1B", {"gpus": [8, 8], "sites": 3}, "gpus: expected one value, or one for each of 3 sites; got 2"),
        ("1B", {"device": "A100-PCIE-40GB"}, "the closest is 'a100_40gb'"),
        ("1B", {"sites": 2, "latency": "1 ms,5 ms"}, "latency: expected one for all sites"),
        ("1B", {"mtbf": 2000}, "mtbf: expected a time with its unit, such as '2000 d'"),
        ("1B", {"lora": 0}, "lora: expected a whole number"),
        ("1B", {"stragglers": 5}, "stragglers: expected the share of a GPU's steps"),
        ("1B", {"mtbf": "0 h"}, "mtbf: expected more than 0"),
        ("1B", {"mtbf": "9 d", "overrides": "checkpoint.every=1 h"}, "expected no checkpoint.every beside mtbf="),
        ("1B", {"step_time": "1 s", "mfu": 0.3}, "mfu: expected none beside step_time="),
        ("1B", {"step_time": "1 s", "device": "h100,t4"}, "step_time: expected one for each site"),
        ("1B", {"step_time": "1 s", "tokens": "1T"}, "tokens: expected the measured step's batch_size= and context="),
        ("ring_8nodes", {"mtbf": "9 d"}, "mtbf: expected none beside a scenario"),
        ("1B", {"bandwidth": 10}, "bandwidth: expected a bandwidth with its unit"),
        ("1B", {"sites": 0}, "sites: expected a whole number of at least 1; got 0"),
        ("1B", {"gpus_per_machine": 3}, "gpus_per_machine: expected a divisor"),
        ("1B", {"global_batch_size": 2**22}, "global_batch_size: expected sequences, not tokens"),
        ("1B", {"island": 3}, "island: expected a divisor"),
        ("1B", {"mfu": 45}, "mfu: expected a fraction"),
        ("1B", {"tokens": "many"}, "tokens: expected a number such as 300B"),
        ("1B", {"methods": "zero"}, "methods: expected one of ddp, "),
        ("1B", {"over": "1 ms..5 ms"}, "over: .*expected a bandwidth"),
        ("1B", {"over": {"world_size": [2]}}, "over: expected a key of the network"),
        ("ring_8nodes", {"gpus": 4}, "gpus: expected none beside a scenario"),
        ("ring_8nodes", {"tokens": "1T"}, "tokens: expected a scenario that counts tokens"),
    ],
)
def test_bad_input_gets_one_error_and_writes_nothing(model: object, options: dict, message: str) -> None:
    with pytest.raises(PsgdsimError, match=message):
        psgdsim.estimate(model, **options)
    assert not Path("runs").exists()


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("A100-80GB", "a100"),
        ("NVIDIA A100-SXM4-40GB", "a100_40gb"),
        ("NVIDIA H100 80GB HBM3", "h100"),
        ("H100-PCIe", "h100_pcie"),
        ("Tesla V100-SXM2-32GB", "v100"),
        ("GeForce RTX 4090", "rtx4090"),
        ("RTX A6000", "a6000"),
        ("A10 24GB", "a10"),
        ("H20", "h20"),
        ("TPU-v5e", "tpu_v5e"),
        ("L40S", "l40s"),
    ],
)
def test_a_device_may_have_its_makers_name(text: str, name: str) -> None:
    assert read_device_name(text) == name


def test_each_gpu_is_known_by_its_drivers_name() -> None:
    assert [read_device_name(sheet.name) for sheet in GPU_SHEETS.values()] == list(GPU_SHEETS)
