"""`psgdsim codecs bench`: what is measured, printed, written and drawn, and what is refused."""

from __future__ import annotations

import json
import math

import matplotlib.pyplot as plt
import numpy as np
import pytest

from psgdsim import codecs
from psgdsim.base.errors import ScenarioError
from psgdsim.cli import main
from psgdsim.cli.codecs.bench import CodecMeasurement, default_specs, measure_all, read_codec
from psgdsim.report import plot_codecs


def test_bits_error_and_bias():
    size = 4096
    rows = {
        row.codec: row
        for row in measure_all({"sign": codecs.scaled_sign(), "qsgd": codecs.qsgd(), "all": codecs.identity()}, size)
    }
    assert rows["sign"].error == pytest.approx(math.sqrt(1 - 2 / math.pi), rel=0.05)
    assert rows["sign"].bias == pytest.approx(rows["sign"].error, rel=1e-6)
    assert rows["qsgd"].bias < 0.3 * rows["qsgd"].error
    assert rows["all"].error == rows["all"].bias == 0
    assert 32 < rows["all"].bits < 32.5
    assert rows["all"].break_even == 0
    assert 4 + 32 / 512 < rows["qsgd"].bits < 4.5
    assert all(row.encode_rate > 0 and row.decode_rate > 0 for row in rows.values())


def test_codecs_that_look_at_shapes_get_a_matrix():
    [row] = measure_all({"power_sgd": codecs.power_sgd(rank=1)}, 4096)
    assert 32 * 2 * 64 / 4096 < row.bits < 32 * 2 * 64 / 4096 + 0.5


def test_break_even_bandwidth_and_speedup_match_their_formulas():
    row = CodecMeasurement(
        "one", 1000, bits=8.0, error=0.1, bias=0.0, encode_time=3e-6, decode_time=1e-6, copy_time=1e-6
    )
    assert row.break_even == pytest.approx(24 * 1000 / 4e-6)
    assert row.speedup(row.break_even) == pytest.approx(1)
    assert row.speedup(1.0) == pytest.approx(4)
    assert row.document(1e9)["encode_of_copy"] == pytest.approx(1 / 3)
    assert row.document(1e9)["encode_bytes_per_second"] == pytest.approx(4000 / 3e-6)


def test_default_codec_list_omits_codecs_with_required_arguments():
    assert {"qsgd", "sign", "top_k"} <= set(default_specs())
    assert "error_feedback" not in default_specs()


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("qsdg", r"^codec.kind: no codec is called 'qsdg'; did you mean 'qsgd'\?"),
        ("{kind: qsgd, level: 3}", r"^codec.level: unknown key; did you mean 'levels'\?"),
        ("{kind: qsgd", "^not valid YAML: .* got .{kind: qsgd.$"),
    ],
)
def test_invalid_codec_spec_is_refused(spec, message):
    with pytest.raises(ScenarioError, match=message):
        read_codec(spec)


def test_bench_command_writes_tables_json_and_a_plot(tmp_path, capsys):
    table, picture = tmp_path / "codecs.json", tmp_path / "codecs.png"
    specs = "{kind: qsgd, levels: 50, bucket_size: null, norm: l2, coding: elias}", "top_k"
    chosen = [part for spec in specs for part in ("--codec", spec)]
    with pytest.raises(SystemExit) as ended:
        main(["codecs", "bench", "--dim", "2000", *chosen, "--json", str(table), "--picture", str(picture)])
    assert not ended.value.code
    sizes, speeds = capsys.readouterr().out.split("\n\n")
    for table_text in (sizes, speeds):
        labels = " ".join(line.split("  ")[0] for line in table_text.splitlines()).strip()
        assert labels == f"codec {specs[0]} top_k, ratio: 0.01"
    rows = json.loads(table.read_text(encoding="utf-8"))
    assert [row["codec"] for row in rows] == list(specs)
    assert rows[0]["bits_per_value"] < 4
    assert rows[1]["link_bit_per_second"] == 1e9
    assert picture.read_bytes().startswith(b"\x89PNG")
    plt.close("all")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--link", "1 GBPS"), "--link: expected a bandwidth such as"),
        (("--codec", "sgin"), "codec.kind: no codec is called 'sgin'; did you mean 'sign'?"),
        (("--dim", "9", "--codec", "sign", "--json", "."), ".: cannot be written: Is a directory"),
        (("--dim", "9", "--codec", "sign", "--picture", "p.xyz"), "p.xyz: cannot save the plot: "),
    ],
)
def test_bench_command_refuses_invalid_arguments(arguments, message, capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SystemExit) as ended:
        main(["codecs", "bench", *arguments])
    assert ended.value.code in {1, 2}
    assert capsys.readouterr().err.startswith(message)
    plt.close("all")


def test_lossless_codec_is_plotted_at_the_lower_edge():
    axes = plot_codecs({"sign": (1, 0.6), "identity": (32, 0.0)})
    assert [(line.get_xdata()[0], line.get_ydata()[0]) for line in axes.lines] == [(1, 0.6), (32, pytest.approx(0.2))]
    assert [line.get_label() for line in axes.lines] == ["sign", "uncompressed"]
    assert np.all([axes.get_xscale() == "log", axes.get_yscale() == "log"])
    plt.close("all")
