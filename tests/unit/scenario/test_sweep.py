"""Which settings a sweep runs a scenario with."""

from __future__ import annotations

import pytest

from psgdsim.base.errors import ScenarioError
from psgdsim.runs.sweeps.plan import plan
from psgdsim.scenario import from_dict, loads
from psgdsim.scenario.sweep import combinations, split_values
from psgdsim.scenario.sweep_section import Sweep
from psgdsim.scenario.yaml.writer import as_yaml


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("1,2, 4", ["1", "2", "4"]),
        ("8", ["8"]),
        ("2..5", ["2", "3", "4", "5"]),
        ("1,4..6,10", ["1", "4", "5", "6", "10"]),
        ("[64, 64],[128]", ["[64, 64]", "[128]"]),
        ("{kind: top_k, ratio: 0.1},{kind: qsgd}", ["{kind: top_k, ratio: 0.1}", "{kind: qsgd}"]),
        ("'a,b',\"c,d\"", ["'a,b'", '"c,d"']),
        ("10 Mbit/s,1 Gbit/s", ["10 Mbit/s", "1 Gbit/s"]),
    ],
)
def test_values_are_split_at_commas_outside_of_brackets_and_quotes(text, values):
    assert split_values(text, "x") == values


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("1,,2", "x: expected values between commas; one is empty"),
        ("", "x: expected values between commas; one is empty"),
        ("[1,2", r"x: expected every quote and bracket to be closed; got '\[1,2'"),
        ("9..2", "x: expected a range from a smaller to a larger number; got 9..2"),
    ],
)
def test_malformed_value_lists_are_refused(text, message):
    with pytest.raises(ScenarioError, match=message):
        split_values(text, "x")


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (3, "3"), (0.1, "0.1"), ("ring", "ring"), ("3", "'3'"), (None, "null"), (True, "true"), ([], "[]"),
        ({"kind": "top_k", "ratio": 0.1}, "{kind: top_k, ratio: 0.1}"), ([{"a": "1,2"}], "[{a: '1,2'}]"),
    ],
)  # fmt: skip
def test_plain_data_is_written_as_one_types_it(value, text):
    assert as_yaml(value) == text


def test_a_grid_is_every_combination_and_settings_change_together():
    sweep = Sweep(grid={"world_size": "1,2"}, settings=[{"codec.kind": "sign", "seed": 3}, {"codec": {"kind": "cast"}}])
    assert list(combinations(sweep, {"max_steps": ["5"]})) == [
        {"codec.kind": "sign", "seed": "3", "world_size": "1", "max_steps": "5"},
        {"codec.kind": "sign", "seed": "3", "world_size": "2", "max_steps": "5"},
        {"codec": "{kind: cast}", "world_size": "1", "max_steps": "5"},
        {"codec": "{kind: cast}", "world_size": "2", "max_steps": "5"},
    ]


def test_settings_are_read_from_a_table_as_people_save_it(tiny, tmp_path):
    table = tmp_path / "settings.csv"
    table.write_text(
        "\ufeffMy settings;;\nName;World_size;topology.latency (ms);codec\nfast;2;0,5;{kind: cast}\nslow;4;;\n"
    )
    assert list(combinations(Sweep(settings=str(table)), {})) == [
        {"name": "fast", "world_size": "2", "topology.latency": "0.5 ms", "codec": "{kind: cast}"},
        {"name": "slow", "world_size": "4"},
    ]
    jobs, _ = plan({**tiny, "sweep": {"settings": str(table)}}, {"max_steps": ["2"]}, None, "sim")
    assert [job.name for job in jobs] == ["name=fast", "name=slow"]
    assert '"latency": "500 us"' in jobs[0].text
    table.write_text("wrold_size,codec\n2,{kind: cast}\n")
    with pytest.raises(ScenarioError, match=r"settings.csv:1: expected a header .* did you mean 'world_size'"):
        plan({**tiny, "sweep": {"settings": str(table)}}, {}, None, "sim")


def test_lists_with_names_are_combined(tiny):
    codecs = [{"name": "plain", "codec": {"kind": "identity"}}, {"name": "short", "codec": {"kind": "cast"}}]
    networks = [{"name": "near", "topology.latency": "1 ms"}, {"name": "far", "topology.latency": "50 ms"}]
    jobs, refused = plan({**tiny, "sweep": {"settings": {"method": codecs, "net": networks}}}, {}, None, "sim")
    assert not refused
    assert [job.name for job in jobs] == [
        "method=plain,net=near", "method=plain,net=far", "method=short,net=near", "method=short,net=far",
    ]  # fmt: skip
    assert jobs[3].settings["topology.latency"] == "50 ms"
    for settings, message in (
        ({"codec": codecs}, "expected a name for this list that is no key of scenarios, such as codecs; got 'codec'"),
        ({"a": codecs, "b": codecs}, "expected each key in one list only; codec is in two"),
    ):
        with pytest.raises(ScenarioError, match=message):
            plan({**tiny, "sweep": {"settings": settings}}, {}, None, "sim")


def test_duplicate_seeds_run_once(tiny):
    jobs, _ = plan(tiny, {"seed": ["1", "2", "2"]}, 2, "sim")
    assert [job.name for job in jobs] == ["seed=1", "seed=2", "seed=3"]


def test_a_scenario_need_only_be_valid_with_its_settings(tiny):
    spec = {**tiny, "strategy": {"kind": "all_reduce", "algorithm": "broadcast"}}
    del spec["max_steps"]
    jobs, refused = plan(spec, {"codec.kind": ["cast", "top_k"], "codec.ratio": ["0.1"], "epochs": ["1"]}, 1, "sim")
    assert [job.settings["codec.kind"] for job in jobs] == ["top_k"]
    assert len(refused) == 1


def test_folders_have_names_that_file_systems_take(tiny):
    settings = [{"name": name} for name in ("größe, 'a/b'", "é" * 300, "é" * 301)]
    jobs, _ = plan({**tiny, "sweep": {"settings": settings}}, {}, 1, "sim")
    assert jobs[0].name == "name=größe-a-b"
    assert len({job.name for job in jobs}) == 3
    assert max(len(job.name.encode()) for job in jobs) < 255


def test_a_misspelt_key_is_no_label(tiny):
    with pytest.raises(ScenarioError, match="did you mean 'world_size'"):
        plan(tiny, {"wrold_size": ["1", "2"]}, None, "sim")


def test_a_scenario_keeps_its_sweep(tiny):
    read = from_dict({**tiny, "sweep": {"grid": {"world_size": [1, 2]}, "seeds": 2}})
    assert read.sweep == Sweep(grid={"world_size": [1, 2]}, seeds=2)
    from psgdsim.scenario import dump

    assert loads(dump(read)) == read


def test_run_names_contain_only_the_varying_settings(tiny):
    axes = {"world_size": ["1", "2"], "max_steps": ["3"], "codec": ["{kind: cast}", "{kind: identity}"]}
    jobs, refused = plan(tiny, axes, 1, "sim")
    assert not refused
    assert [job.name for job in jobs] == [
        "world_size=1,codec=cast", "world_size=1,codec=identity",
        "world_size=2,codec=cast", "world_size=2,codec=identity",
    ]  # fmt: skip
    assert len({job.key for job in jobs}) == 4


def test_a_key_depends_on_all_that_a_result_depends_on(tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    trace, plugin = tmp_path / "trace.csv", tmp_path / "parts_of_a_sweep.py"
    trace.write_text("t,worker,factor\n0,0,2\n")
    plugin.write_text("")
    spec = {**tiny, "compute": {"kind": "trace_file", "path": str(trace), "time": "1 ms"}, "plugins": [plugin.stem]}

    def key(mode="sim", **changes):
        return plan({**spec, **changes}, {}, None, mode)[0][0].key

    first = key()
    assert key() == first
    others = [key("real"), key(seed=5)]
    trace.write_text("t,worker,factor\n0,0,3\n")
    others.append(key())
    plugin.write_text("# new")
    others.append(key())
    assert len({first, *others}) == 5


def test_a_key_depends_on_every_file_of_a_package_of_plugins(tiny, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    package = tmp_path / "package_of_a_sweep"
    package.mkdir()
    (package / "__init__.py").write_text("")
    part = package / "part.py"
    part.write_text("RATIO = 1")
    first = plan({**tiny, "plugins": [package.name]}, {}, None, "sim")[0][0].key
    part.write_text("RATIO = 2")
    assert plan({**tiny, "plugins": [package.name]}, {}, None, "sim")[0][0].key != first


def test_invalid_combinations_are_skipped_with_a_reason(tiny):
    jobs, refused = plan(tiny, {"strategy": ["{kind: all_reduce}", "{kind: all_reduced}"]}, 2, "sim")
    assert [job.settings["seed"] for job in jobs] == [
        str(jobs[0].settings["seed"]),
        str(int(jobs[0].settings["seed"]) + 1),
    ]
    assert [(each.settings["strategy"], "did you mean 'all_reduce'" in each.why) for each in refused] == [
        ("{kind: all_reduced}", True)
    ]
    with pytest.raises(ScenarioError, match="no combination is a valid scenario"):
        plan(tiny, {"max_steps": ["-2", "-1"]}, None, "sim")


@pytest.mark.parametrize(
    ("cell", "value"),
    [
        *((text, text) for text in ("2023.csv", "1.5x/data.csv", "2024-01-31.csv", "10.0.0.1", "1.10", "007")),
        ("1.5 Gbit/s", "1.5 Gbit/s"),
        ("1 000 steps", "1000 steps"),
    ],
)
def test_a_cell_that_begins_with_digits_is_a_number_only_with_a_known_unit(tmp_path, cell, value):
    (tmp_path / "table.csv").write_text(f"name,data.path\nfirst,{cell}\n")
    [setting] = combinations(Sweep(settings=str(tmp_path / "table.csv")), {})
    assert setting == {"name": "first", "data.path": value}
