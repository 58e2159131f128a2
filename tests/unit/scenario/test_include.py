"""`include`: the keys of other files, in the place of that line."""

from pathlib import Path

import pytest

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.yaml.writer import write

MACHINE = "seed: 7\ntopology: {kind: star, bandwidth: 3 Gbit/s, latency: 1 us}\ncodec_rate: 2 GB/s\n"


@pytest.fixture
def load(tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("work").mkdir()

    def load(*overrides, above="", below="", machine=MACHINE):
        Path("work/machine.yaml").write_text(machine, encoding="utf-8")
        Path("work/mine.yaml").write_text(f"{above}\n{write(tiny)}{below}\n", encoding="utf-8")
        return scenario.load("work/mine.yaml", overrides)

    return load


def test_later_key_replaces_the_earlier_one_without_merging(load):
    last, first = load(below="include: machine.yaml"), load(above="include: [machine.yaml]")
    assert (last.seed, last.codec_rate, last.topology.build().multicast) == (7, 2e9, "unicast")
    assert (first.seed, first.codec_rate, first.topology.build().multicast) == (1, None, "native")


def test_overrides_come_after_all_files(load):
    found = load("seed=9", "include=work/machine.yaml")
    assert (found.seed, found.codec_rate) == (9, 2e9)


def test_dumped_scenario_does_not_need_the_included_file(load):
    found = load(below="include: machine.yaml")
    Path("work/machine.yaml").unlink()
    assert scenario.loads(scenario.dump(found)) == found


@pytest.mark.parametrize(
    ("named", "machine", "message"),
    [
        ("machine.yaml", "\nseed: -1", r"^work.machine.yaml:2:7: seed: expected at least 0; got -1\n    seed: -1\n"),
        ("machine.yaml", "sede: 1", r"^work.machine.yaml:1:1: .*did you mean 'seed'"),
        ("machine.yaml", "[1]", r"^work.machine.yaml:1:1: expected .*mapping"),
        ("machin.yaml", "", r"^work.mine.yaml:\d+:10: include: .*no such file; did you mean 'machine.yaml'"),
        ("3", "", "include: expected a file such as machine.yaml, or a list of files; got 3"),
        ("machine.yaml", "include: machine.yaml", "does machine.yaml include itself"),
    ],
)
def test_mistakes_are_shown_in_the_file_that_has_them(load, named, machine, message):
    with pytest.raises(ScenarioError, match=message):
        load(below=f"include: {named}", machine=machine)
