"""Figures, tables and verdicts for a paper, from run folders whose numbers are written by hand."""

from __future__ import annotations

import csv
import json
import math
import re
from pathlib import Path

import matplotlib.pyplot as plt
import pytest
from builders.finished_run import SCENARIO, write_run

import psgdsim
from psgdsim.base.io.csv_files import rows_to_csv
from psgdsim.cli.app import main
from psgdsim.errors import PsgdsimError
from psgdsim.report import plot_speedup
from psgdsim.report.compare.formats import as_table
from psgdsim.report.compare.statistics import paired_p_value
from psgdsim.report.html.dashboard import DashboardPages
from psgdsim.report.html.page import page_text
from psgdsim.report.html.question import ReportOptions
from psgdsim.report.plots.colours import method_styles
from psgdsim.report.plots.dispatch import plot
from psgdsim.report.plots.text import keys_in_words, setting_in_words
from psgdsim.runs.results.summary import EVAL_COLUMNS
from psgdsim.runs.sweeps.table import SweepRecord

RATE, BANDWIDTH = "optimizer.learning_rate", "topology.bandwidth"


def made(top: Path, name: str, seed: int, pace: float, accuracies=(0.3, 0.6, 0.9), settings=None, **summary) -> Path:
    """Write a run of a sweep that is evaluated after each step of `pace` seconds."""
    num, folder = len(accuracies), top / f"{name} {len(list(top.iterdir()))}"
    final = {"train_loss": 1 - accuracies[-1], "test_loss": 1 - accuracies[-1], "test_accuracy": accuracies[-1]}
    write_run(folder, seed=seed, time_s=num * pace, steps=num, samples=8 * num, final=final, **summary)
    rows = [(step * pace, step, 0, 1 - each, 1 - each, each) for step, each in enumerate(accuracies, 1)]
    (folder / "evals.csv").write_text(rows_to_csv(EVAL_COLUMNS, rows))
    SweepRecord(folder, "", {"name": name, **(settings or {}), "seed": str(seed)}, None).write()
    return folder


@pytest.fixture(scope="module")
def grid(tmp_path_factory):
    """`a_1` wins on the fast network, at its middle rate; `b&c` on the slow one, at its largest rate."""
    top, folders = tmp_path_factory.mktemp("grid"), []
    for name, paces, factors in (("a_1", (1, 8), (2, 1, 3)), ("b&c", (2, 4), (3, 2, 1))):
        for bandwidth, pace in zip(("1 Gbit/s", "10 Mbit/s"), paces, strict=True):
            for rate, factor in zip(("0.1", "0.3", "1.0"), factors, strict=True):
                settings = {BANDWIDTH: bandwidth, RATE: rate}
                folders += [made(top, name, seed, pace * factor + seed / 100, settings=settings) for seed in (0, 1)]
    return folders


def test_settings_are_ranked_within_each_network_and_an_edge_is_named(grid):
    found = psgdsim.compare(*grid, target=0.9, best_of=RATE, by=BANDWIDTH)
    assert [tuple(row.settings.values()) for row in found.rows] == [
        ("b&c", "10 Mbit/s", "1.0"), ("a_1", "10 Mbit/s", "0.3"),
        ("a_1", "1 Gbit/s", "0.3"), ("b&c", "1 Gbit/s", "1.0"),
    ]  # fmt: skip
    assert (found.parts, found.behind) == ([[0, 1], [2, 3]], (False, True, False, True))
    (remark,) = found.remarks
    assert ("largest one tried" in remark, "b&c" in remark, "a_1" in remark) == (True, True, False)


def test_no_edge_is_named_if_all_values_give_the_same_result(tmp_path):
    folders = [made(tmp_path, "a", 0, 1, settings={RATE: rate}) for rate in ("0.1", "0.3", "1.0")]
    assert not any("one tried" in remark for remark in psgdsim.compare(*folders, target=0.9, best_of=RATE).remarks)


def test_runs_are_paired_by_seed(tmp_path):
    from scipy.stats import ttest_rel

    paces = {"a": (1, 5, 9), "b": (1.5, 5.6, 9.4)}
    folders = [made(tmp_path, name, seed, paces[name][seed]) for name in paces for seed in (0, 1, 2)]
    expected = ttest_rel(*paces.values()).pvalue
    assert psgdsim.compare(*folders[::-1], target=0.9).rows[1].chance == pytest.approx(expected)
    assert expected < 0.05 < psgdsim.compare(*folders[:-1], target=0.9).rows[1].chance  # other seeds: Welch's test
    assert (paired_p_value([1, 2], [2, 3]), paired_p_value([0.1 + 0.2, 1], [0.3, 1])) == (0, 1)
    assert math.isnan(paired_p_value([1, math.inf], [2, 3]))


def test_runs_that_miss_the_target_are_ordered_by_how_close_they_came(tmp_path):
    folders = [made(tmp_path, "far", 0, 1, (0.1, 0.5, 0.5)), made(tmp_path, "near", 0, 2, (0.1, 0.8, 0.4))]
    for target in ({"target": 0.9}, {"target_loss": 0.1}):
        assert [row.settings["name"] for row in psgdsim.compare(*folders, **target).rows] == ["near", "far"]
    assert "never (best 80 %)" in as_table(psgdsim.compare(*folders, target=0.9))
    assert "No setting reached the target; near came closest." in page_text(folders, ReportOptions(0.9))


def test_every_format_has_the_same_rows(grid):
    found = psgdsim.compare(*grid, target=0.9, best_of=RATE, by=BANDWIDTH)
    assert re.match(r"1 Gbit/s +a_1 +0\.3 +2 +3 to 3\.03 s", as_table(found).splitlines()[4])
    assert "| 1 Gbit/s | a_1 | 0.3 | 2 | 3 to 3.03 s |" in as_table(found, "markdown")
    latex = as_table(found, "latex")
    assert r"10 Mbit/s & b\&c & 1.0 & 2 & 12" in latex
    assert (latex.count(r"\midrule"), latex.count(r"a\_1"), latex.isascii()) == (2, 2, True)
    rows = list(csv.DictReader(as_table(found, "csv").splitlines()))
    assert [float(row[found.by]) for row in rows] == [row.measures[found.by].mean for row in found.rows]


def test_text_fits_100_columns_and_every_table_names_the_small_model(tmp_path):
    more = {"metrics_of": "the small model", "bytes": {"total": 1.394e11}}
    found = psgdsim.compare(
        made(tmp_path, "very long " * 15, 0, 7200, **more), made(tmp_path, "b", 0, 1, metrics_of="the small model")
    )
    assert max(map(len, as_table(found).splitlines())) <= 80
    assert as_table(found).count("long") == 15
    assert as_table(found).endswith("to_pandas() shows all")
    assert "hidden columns" not in as_table(found, is_wide=True)
    assert re.search(r"6 h +139 GB", as_table(found, is_wide=True))
    assert all("the small model" in as_table(found, form) for form in ("text", "markdown", "latex", "csv"))


def test_a_band_is_the_range_of_the_seeds_and_an_ended_run_keeps_its_value(tmp_path):
    folders = [made(tmp_path, "a", 0, 1, (0.2, 0.4, 0.9)), made(tmp_path, "a", 1, 1.25, (0.4, 0.9))]
    axes = plot(*folders, x="time", csv=tmp_path / "points.csv")
    assert axes.lines[0].get_xydata().ravel().tolist() == pytest.approx([1.25, 0.325, 2, (0.4 + 0.7) / 2, 3, 0.9])
    rows = [list(map(float, row[1:])) for row in list(csv.reader((tmp_path / "points.csv").read_text().split()))[1:]]
    assert rows[0] == pytest.approx([1.25, 0.325, 0.25, 0.4, 2])  # as soon as every seed has a value
    assert rows[1:] == [pytest.approx([2, 0.55, 0.4, 0.7, 2]), pytest.approx([3, 0.9, 0.9, 0.9, 1])]
    assert {round(y, 9) for y in axes.collections[0].get_paths()[0].vertices[:, 1]} == {0.25, 0.4, 0.7, 0.9}
    assert plot(*folders, x="steps").lines[0].get_ydata().tolist() == pytest.approx([0.3, 0.65, 0.9])
    assert plot(*folders, x="samples").lines[0].get_xdata().tolist() == pytest.approx([8, 16, 24])
    assert not plot(*folders, kind="accuracy").collections


def test_a_figure_for_a_paper_comes_from_one_command(grid, tmp_path, capsys):
    options = f"--y test_loss --x time --target 0.15 --best-of {RATE} --by {BANDWIDTH} --log xy --size column"
    with pytest.raises(SystemExit, match="0"):
        main(
            ["plot", *map(str, grid), *options.split(), "-o", str(tmp_path / "a.pdf"), "--csv", str(tmp_path / "a.csv")]
        )
    assert "largest one tried" in capsys.readouterr().err
    figure, pdf = plt.gcf(), (tmp_path / "a.pdf").read_bytes()
    assert [axes.get_title("left") for axes in figure.axes] == ["bandwidth = 10 Mbit/s", "bandwidth = 1 Gbit/s"]
    assert [text.get_text() for text in figure.legends[0].get_texts()] == ["a_1", "b&c"]
    assert (figure.get_figwidth(), figure.axes[1].get_xscale(), figure.axes[1].get_yscale()) == (3.25, "log", "log")
    assert (b"/FontFile2" in pdf, b"/Type3" in pdf) == (True, False)
    rows = csv.DictReader((tmp_path / "a.csv").read_text().splitlines())
    assert {(row["curve"], row[RATE]) for row in rows} == {("a_1", "0.3"), ("b&c", "1.0")}


def test_target_throughput_and_breakdown_plots_export_csv(grid, tmp_path):
    def numbers(**options):
        plot(*grid, best_of=RATE, csv=tmp_path / "a.csv", **options)
        return list(csv.DictReader((tmp_path / "a.csv").read_text().splitlines()))

    first = numbers(target=0.9, over=BANDWIDTH)[0]
    assert (first["curve"], first[BANDWIDTH], first[RATE]) == ("a_1", "10 Mbit/s", "0.3")
    assert float(first["time_s"]) == pytest.approx(3 * 8.005)
    assert len(numbers(target=0.9, by=BANDWIDTH)) == len(numbers(kind="throughput", over=BANDWIDTH)) == 4
    assert {row["compute_percent"] for row in numbers(kind="breakdown")} == {"50.0"}


def test_a_method_keeps_its_colour(tmp_path):
    names = ["mine", "yours", "theirs", "ours", "his", "hers", "its"]  # more than there are first choices
    folders = [made(tmp_path, name, 0, 1) for name in names]
    colours = {line.get_label(): line.get_color() for line in plot(*folders, x="time").lines}
    assert len({*colours.values()}) == len(names)
    assert [plot(folder, kind="loss").lines[0].get_color() for folder in folders] == [*colours.values()]
    page = page_text(folders[::-2])
    assert all(re.search(f"value='{name}'><span style=\"color:{colours[name]}", page) for name in names[::-2])
    assert len({tuple(style.values()) for style in method_styles(map(str, range(24))).values()}) == 24


@pytest.mark.parametrize(
    ("paces", "verdict"),
    [
        ({"a": (1, 1.1, 1.2), "b": (2, 2.2, 2.1)}, "The best is a."),
        ({"a": (1, 2, 3), "b": (3, 1.5, 2), "c": (9, 9, 9)}, "Too close to call: a; b."),
        ({"a": (1,), "b": (1,)}, "Equal with one seed: a; b."),
        ({"a": (1,), "b": (9,)}, "The best result is that of a, but with only one seed its lead may be chance."),
    ],
)
def test_a_report_names_only_a_winner_that_the_seeds_support(tmp_path, paces, verdict):
    folders = [made(tmp_path, name, seed, pace) for name in paces for seed, pace in enumerate(paces[name])]
    assert f"<p class='verdict'>{verdict}</p>" in page_text(folders, ReportOptions(0.9))


def test_a_report_crowns_no_network_and_plots_over_it(grid):
    page = page_text(grid, ReportOptions(0.9)).partition("</head>")[2]
    assert "<td>10 Mbit/s</td><td>The best is b&amp;c, learning rate = 1.0.</td>" in page
    assert "<td>1 Gbit/s</td><td>The best is a_1, learning rate = 0.3.</td>" in page
    figure = json.loads(re.search("<h3>Over the bandwidth</h3>.*?json'>(.*?)</script>", page)[1])
    assert {each["name"]: each["y"] for each in figure["data"]}["a_1"] == pytest.approx([3 * 8.005, 3 * 1.005])
    assert "One method, over bandwidth." in page_text([*grid[:2], *grid[6:8]])


def test_the_target_of_the_scenario_is_the_default(tmp_path):
    folders = [made(tmp_path, "a", 0, pace, settings={RATE: rate}) for rate, pace in (("0.1", 2), ("0.3", 1))]
    for folder in folders:
        (folder / "scenario.yaml").write_text(SCENARIO + "target: {metric: test_loss, value: 0.45}\n")
    assert "<dt>to test loss 0.45</dt><dd>2 s</dd>" in page_text(folders)
    assert str(psgdsim.compare(*folders)) == str(psgdsim.compare(*folders, metric="test_loss", target=0.45))


def test_the_dashboard_filters_and_overlays_runs(tmp_path):
    names = [made(tmp_path, name, 0, 1).name for name in ("ring", "gossip", "other")]
    pages = DashboardPages(tmp_path)
    assert re.findall(r"href='/runs/(\w+)", pages.page("/", {"filter": ["RING completed"]})) == ["ring"]
    page = pages.page("/overlay", {"run": [*names[:2], "no such run"]})
    assert re.findall(r"<button value='(.*?)'", page) == names[:2]
    assert pages.page("/overlay", {"run": ["no such run"]}) is None


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"x": "tme"}, "x: got 'tme'; did you mean 'time'"),
        ({"x": "time", "by": "bandwidth"}, "by: the runs do not differ in 'topology.bandwidth'"),
        ({"best_of": RATE, "by": RATE}, "expected other keys than those of best_of"),
        ({"kind": "speedup", "log": "x"}, "chooses its own scales"),
        ({"x": "steps", "until": 1.0}, "expected a positive time on a time axis"),
        ({"kind": "timeline", "csv": "a.csv"}, "shows a table of the run folder"),
    ],
)
def test_options_that_do_not_fit_are_refused(grid, options, message):
    with pytest.raises(PsgdsimError, match=message):
        plot(*grid[:4], **options)


@pytest.fixture(scope="module")
def crowd(tmp_path_factory):
    """Nine methods on two networks, one with a name that is wider than a column."""
    top, names = tmp_path_factory.mktemp("crowd"), [*(f"method {i}" for i in range(8)), "a very long name " * 5]
    networks = ("1 Gbit/s", "10 Mbit/s")
    return [made(top, name, 0, 1 + i, settings={BANDWIDTH: each}) for i, name in enumerate(names) for each in networks]


def assert_legend_is_clear(figure):
    figure.draw_without_rendering()
    (legend,) = [*figure.legends, *filter(None, (axes.get_legend() for axes in figure.axes))]
    box = legend.get_window_extent()
    assert all(figure.bbox.padded(1).contains(*corner) for corner in box.corners())
    for axes in figure.axes:
        assert box.y1 <= axes.xaxis.label.get_window_extent().y0
        assert axes.bbox.height > 1.5 * figure.dpi


@pytest.mark.parametrize(
    "options",
    [
        {"kind": "loss"},
        {"x": "time", "size": "column"},
        {"x": "time", "by": BANDWIDTH, "size": "page"},
        {"target": 0.9, "over": BANDWIDTH},
        {"kind": "throughput", "over": BANDWIDTH, "size": "column"},
    ],
)
def test_a_legend_covers_no_data_and_fits_the_figure(crowd, options):
    figure = plot(*crowd, **options).figure
    assert_legend_is_clear(figure)
    assert figure.get_figwidth() == {"column": 3.25, "page": 6.75}.get(options.get("size"), 6.4)


@pytest.mark.parametrize("layout", [None, "constrained"])
def test_a_legend_finds_room_in_the_figure_of_the_caller(crowd, layout):
    figure, axes = plt.subplots(figsize=(6, 6), layout=layout)
    plot(*crowd[::2], x="time", ax=axes)
    assert_legend_is_clear(figure)
    assert figure.get_figheight() == 6


def test_many_speedups_get_a_legend():
    assert_legend_is_clear(plot_speedup({f"method {i}": {1: 1, 2: 2 - i / 50} for i in range(8)}).figure)


def arrowheads(axes):
    return [tuple(line.get_xydata()[0]) for line in axes.lines if not line.get_clip_on()]


def test_an_interval_is_whole_unless_it_passes_zero(tmp_path):
    paces = {"1 Mbit/s": (1, 2, 3), "2 Mbit/s": (1, 1.01, 1.02)}
    folders = [made(tmp_path, "a", i, paces[each][i], settings={BANDWIDTH: each}) for each in paces for i in range(3)]
    axes = plot(*folders, target=0.9, over=BANDWIDTH)
    assert axes.get_ylim()[1] > 6 + 4.303 * 3 / 3**0.5  # the times are 3, 6 and 9 s
    assert arrowheads(axes) == [(1e6, 0)]
    assert axes.get_legend().get_texts()[-1].get_text() == "interval continues"
    assert arrowheads(plot(*folders, target=0.9)) == [(0, 1)]
    assert arrowheads(plot(*folders[3:], target=0.9)) == []
    assert arrowheads(plot_speedup({"a": {1: 1, 2: 2}}, margins={"a": {2: 3}})) == [(2, 0.25)]


def test_keys_are_put_into_words_and_stay_distinct(grid):
    assert [keys_in_words(each) for each in (BANDWIDTH, "test_loss ≤ 1e-3")] == ["bandwidth", "test loss ≤ 1e-3"]
    keys = [RATE, f"strategy.outer_{RATE}", BANDWIDTH, "topology.uplink.bandwidth", "codec.kind", "strategy.kind"]
    assert len({*map(keys_in_words, keys)}) == len(keys)
    texts = plot(*grid[:4], x="time").get_legend().get_texts()
    assert [text.get_text() for text in texts] == ["learning rate = 0.1", "learning rate = 0.3"]


def test_a_latex_column_has_one_unit_and_the_margin_is_explained(tmp_path):
    paces = {"a": (0.1, 0.1), "b": (1, 1.1), "c": (50, 50), "d": (2, 3, 4)}
    folders = [made(tmp_path, name, seed, pace) for name in paces for seed, pace in enumerate(paces[name])]
    latex = as_table(psgdsim.compare(*folders, target=0.9), "latex")
    column = [line.split(" & ")[2] for line in latex.splitlines() if " & " in line]
    assert column == [
        "time to 0.9 {[}s]",
        r"\phantom{15}0.300",
        r"\phantom{15}3.00\phantom{0} to 3.30",
        r"\phantom{15}9.00\phantom{0} $\pm$ 7.45",
        "150",
    ]
    assert r"95 \% confidence interval over seeds" in latex
    assert "the range of two seeds" in latex
    assert "seeds" not in as_table(psgdsim.compare(*folders[:6:2], target=0.9), "latex")


def test_a_method_has_one_colour_and_marker_in_all_plots_of_a_report(grid):
    looks = {"a_1": set(), "b&amp;c": set()}
    for text in re.findall("json'>(.*?)</script>", page_text(grid).partition("</head>")[2]):
        curves = [each for each in json.loads(text)["data"] if each.get("mode") == "lines+markers"]
        for each in curves:
            looks[each["name"].partition(",")[0]].add((each["line"]["color"], each["marker"]["symbol"]))
        assert len({(*each["line"].values(), each["marker"]["symbol"]) for each in curves}) == len(curves)
    assert [len(each) for each in looks.values()] == [1, 1]


SPELLINGS = [
    ["all-reduce", "all_reduce", "Ring All-Reduce", "DDP", "identity", "uncompressed", "elastic all-reduce"],
    ["top-k", "top-k 1 %", "TopK", "all_reduce, top_k", "error_feedback, codec: {kind: top_k, ratio: 0.01}"],
    ["DiLoCo", "diloco, period: 16", "DiLoCo with 8 bits", "elastic DiLoCo"],
    ["streaming DiLoCo", "4-bit streaming DiLoCo", "streaming_diloco"],
    ["local SGD", "local-sgd", "LocalSGD, period=8"],
    ["PowerSGD", "power_sgd, rank: 4"],
    ["float16", "DDP, 16 bits", "fp16 all-reduce", "{kind: cast, dtype: bfloat16}"],
    ["8-bit all-reduce", "block_quantize, bits: 8"],
    ["asynchronous server", "parameter_server, sync: async"],
]


def test_a_method_has_one_colour_however_it_is_spelled_and_whatever_is_beside_it():
    every = method_styles([*(name for names in SPELLINGS for name in names), "mine", "string"])
    colours = [{every[name]["color"] for name in names} for names in SPELLINGS]
    assert colours == [{method_styles([name])[name]["color"] for name in names} for names in SPELLINGS]
    assert [len(each) for each in colours] == [1] * len(SPELLINGS)
    assert len({style["color"] for style in every.values()}) == len(SPELLINGS) + 2
    assert len({tuple(style.values()) for style in every.values()}) == len(every)


def test_sweeps_and_reports_colour_a_method_alike(tmp_path):
    expected = method_styles(["top-k"])["top-k"]["color"]
    for number, names in enumerate([["top-k 1 %", "all-reduce"], ["TopK", "mine", "DiLoCo"]]):
        (top := tmp_path / str(number)).mkdir()
        folders = [made(top, name, 0, 1) for name in names]
        assert plot(*folders, x="time").lines[0].get_color() == expected
        assert f"value='{names[0]}'><span style=\"color:{expected}" in page_text(folders)


@pytest.mark.parametrize(("kind", "method"), [("diloco", "DiLoCo"), ("parameter_server, sync: async", "ASGD")])
def test_a_single_run_has_the_colour_of_its_method(tmp_path, kind, method):
    folder = write_run(tmp_path / "run")
    (folder / "scenario.yaml").write_text(SCENARIO.replace("all_reduce", kind))
    assert plot(folder, kind="loss").lines[0].get_color() == method_styles([method])[method]["color"]


def test_the_variants_of_the_only_method_get_shades_of_its_colour():
    styles = method_styles(["DiLoCo 16", "DiLoCo 4", "DiLoCo 64"])
    assert styles["DiLoCo 4"] == method_styles(["DiLoCo"])["DiLoCo"]
    assert len({style["color"] for style in styles.values()}) == 3


@pytest.mark.parametrize(
    ("name", "label"),
    [
        ("local_sgd, period: 4, learning_rate=0.1", "local SGD, period = 4, learning rate = 0.1"),
        ("{kind: error_feedback, codec: {kind: scaled_sign}}", "scaled sign with error feedback"),
        ("all_reduce, error_feedback, codec: {kind: top_k}, seed=1", "all-reduce, top-k with error feedback, seed = 1"),
        ("{kind: qsgd, levels: 7, bucket_size: 64}", "QSGD (levels = 7, bucket size = 64)"),
        ("my_codec: fast", "my_codec: fast"),
    ],
)
def test_unnamed_settings_are_labelled_in_words(name, label):
    assert setting_in_words(name) == label


def test_a_plot_over_a_setting_takes_the_target_of_the_scenario(tmp_path):
    folders = [made(tmp_path, "a", 0, pace, settings={BANDWIDTH: f"{pace} Mbit/s"}) for pace in (1, 2)]
    for folder in folders:
        (folder / "scenario.yaml").write_text(SCENARIO + "target: {metric: test_loss, value: 0.5}\n")
    axes = plot(*folders, over=BANDWIDTH)
    assert (axes.get_ylabel(), [*axes.lines[0].get_ydata()]) == ("time to a test loss of 0.5 [s]", [2, 4])


def test_fourteen_methods_have_fourteen_colours():
    assert len({style["color"] for style in method_styles(f"method {i}" for i in range(14)).values()}) == 14


def test_the_dashboard_lists_settings_time_and_bytes(tmp_path):
    for name, rate in (("first", "0.1"), ("second", "0.3")):
        (write_run(tmp_path / name) / "scenario.yaml").write_text(SCENARIO.replace("0.1", rate))
    write_run(tmp_path / "third", scenario="<other>", time_s=150, bytes={"total": 2_500_000})
    pages = DashboardPages(tmp_path)
    rows = [re.findall("<td>(.*?)</td>", row) for row in re.findall("<tr>(.*?)</tr>", pages.page("/"))[1:]]
    assert sorted((row[1], row[4], row[5]) for row in rows) == [
        ("&lt;other&gt;", "2.5 min", "2.5 MB"),
        ("by_hand, learning_rate=0.1", "3.1 s", "600 B"),
        ("by_hand, learning_rate=0.3", "3.1 s", "600 B"),
    ]
    assert re.findall(r"href='/runs/(\w+)", pages.page("/", {"filter": ["learning_rate=0.3"]})) == ["second"]


def test_a_time_to_the_target_does_not_hide_a_later_divergence(tmp_path):
    rose = ["the training loss rose from 0.693 to 5.19"]
    folders = [
        made(tmp_path, "steady", 1, 1.0),
        made(tmp_path, "lucky", 1, 1.0, (0.3, 0.9, 0.1), remarks=rose),
        made(tmp_path, "hopeless", 1, 1.0, (0.3, 0.2, 0.1), remarks=rose),
    ]
    warnings = psgdsim.compare(folders, target=0.8).remarks
    assert [line for line in warnings if "diverged" in line] == ["lucky: a run reached the target, but then diverged"]


def test_runs_without_a_test_set_show_their_training_loss(tmp_path):
    folder = write_run(tmp_path / "run", final={"train_loss": 0.123, "test_loss": None, "test_accuracy": None})
    (folder / "evals.csv").write_text(rows_to_csv(EVAL_COLUMNS, [(3.1, 3, 0, 0.123, None, None)]))
    assert "0.123" in as_table(psgdsim.compare(folder))


@pytest.fixture
def delays(tmp_path):
    """Method b is slower without a delay, as fast with a short one, and has no runs with the longest."""
    paces = {
        ("a", "0 ms"): (1, 1.1, 1.2), ("b", "0 ms"): (2, 2.1, 2.3),
        ("a", "1 ms"): (5, 6, 7), ("b", "1 ms"): (7, 6, 5.5),
        ("a", "2 ms"): (50, 51, 52), ("a", "300 ms"): (90, 91, 92),
    }  # fmt: skip
    return [
        made(tmp_path, name, seed, pace, settings={"topology.latency": delay})
        for (name, delay), values in paces.items()
        for seed, pace in enumerate(values)
    ]


def test_a_grid_has_a_row_per_method_and_marks_the_best(delays):
    comparison = psgdsim.compare(*delays, target=0.9, by="topology.latency")
    grid = comparison.grid()
    frame = grid.to_pandas()
    assert frame.columns.tolist() == ["0 ms", "1 ms", "2 ms", "300 ms"]
    assert frame.loc["a"].tolist() == pytest.approx([3.3, 18, 153, 273])
    assert frame.loc["b"].isna().tolist() == [False, False, True, True]
    rows = [line.split(" & ")[1:] for line in grid.to_latex().splitlines() if line.startswith(("a &", "b &"))]
    assert [["fontseries" in cell for cell in row] for row in rows] == [
        [True, True, False, False],
        [False, True, False, False],
    ]
    assert "3.30 ± 0.75 +" in str(grid)
    assert "fontseries" not in comparison.grid("time [s]").to_latex()
    assert comparison.to_latex() == as_table(comparison, "latex")
    with pytest.raises(PsgdsimError, match=r"expected by=.*differ in .*topology.latency"):
        psgdsim.compare(*delays).grid()
    with pytest.raises(PsgdsimError, match="did you mean 'test accuracy'"):
        comparison.grid("accuracy")


@pytest.mark.parametrize(
    ("form", "expected"),
    [("csv", "method,0 ms,1 ms,2 ms,300 ms\na,3.3"), ("markdown", "| 3.30 ± 0.75 "), ("latex", r"\cmidrule(l){2-5}")],
)
def test_the_command_writes_a_grid_in_each_format(delays, capsys, form, expected):
    with pytest.raises(SystemExit, match="0"):
        main(["compare", *map(str, delays), "--target=0.9", "--by=topology.latency", "--grid", f"--format={form}"])
    assert expected in capsys.readouterr().out


def test_a_report_crowns_no_setting_that_spends_more_epsilon(tmp_path):
    runs = [made(tmp_path, name, 0, pace) for name, pace in (("loose", 1), ("strict", 2))]
    for folder, epsilon in zip(runs, (8, 2), strict=True):
        summary = json.loads((folder / "summary.json").read_text())
        summary["final"]["epsilon"], summary["metrics"] = epsilon, {"epsilon": "min"}
        (folder / "summary.json").write_text(json.dumps(summary))
    verdict = re.search("<p class='verdict'>(.*?)</p>", page_text(runs, ReportOptions(0.9)))[1]
    assert re.fullmatch(r"Time to 0.9 against epsilon: 6.* at 2 \(strict\); 3.* at 8 \(loose\)\.", verdict)


def test_speedups_and_staleness_are_exported_as_numbers(tmp_path):
    def numbers(kind, *sources):
        plot(*sources, kind, csv=tmp_path / "a.csv")
        return list(csv.DictReader((tmp_path / "a.csv").read_text().splitlines()))

    runs = [
        made(tmp_path, "a", 0, pace, settings={"world_size": str(size)}, world_size=size)
        for size, pace in ((1, 6), (4, 2))
    ]
    assert [(row["world_size"], float(row["speedup"])) for row in numbers("speedup", *runs)] == [("1", 1), ("4", 3)]
    stale = made(tmp_path, "b", 0, 1, staleness={"histogram": {"0": 3, "1": 3}})
    shares = {float(row["staleness"]): float(row["percent"]) for row in numbers("staleness", stale)}
    assert shares == {0: 50, 1: 50}


def test_a_comparison_of_one_source_is_its_folder(delays):
    assert Path(psgdsim.compare(delays[0])) == delays[0]
    with pytest.raises(PsgdsimError, match="expected one folder; got a comparison of 2"):
        Path(psgdsim.compare(*delays[:2]))


def test_two_seeds_separate_methods_that_are_far_apart(tmp_path):
    paces = {"τ ≤ 4": (0.2, 0.3), "near": (0.3, 0.7), "far": (17, 27)}
    runs = [made(tmp_path, name, *run) for name, values in paces.items() for run in enumerate(values)]
    comparison = psgdsim.compare(*runs, target=0.9)
    assert comparison.rows[2].chance > 0.05
    assert comparison.behind == (False, False, True)
    assert r"$\tau$ $\le$ 4" in comparison.to_latex()


def test_a_variant_differs_from_other_methods_without_colours():
    styles = method_styles(["ssgd", "code, s = 1", "code, s = 2"]).values()
    assert len({(style["marker"], style["linestyle"]) for style in styles}) == 3


def test_a_grid_leaves_out_the_tuned_key(grid):
    frame = psgdsim.compare(*grid, target=0.9, by=BANDWIDTH, best_of=RATE).grid().to_pandas()
    assert sorted(frame.index) == ["a_1", "b&c"]
    assert frame.notna().all(axis=None)


def test_the_labels_of_a_papers_figure_are_whole_and_apart(delays):
    axes = plot(*delays, target=0.9, over="topology.latency", size="column", xlabel="delay")
    axes.figure.draw_without_rendering()
    box = axes.yaxis.label.get_window_extent()
    assert 0 <= box.y0 < box.y1 <= axes.figure.bbox.height
    assert (axes.get_xlabel(), axes.get_xscale()) == ("delay", "symlog")
    assert {label.get_rotation() for label in axes.get_xticklabels()} == {35}


def test_any_column_can_be_drawn_by_its_name(tmp_path):
    run = psgdsim.load_run(made(tmp_path, "a", 0, 1))
    [line] = psgdsim.report.plot_metric({"a": run}, "test_loss").lines
    assert line.get_ydata().tolist() == run.evals["test_loss"].tolist()
