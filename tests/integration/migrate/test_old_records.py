"""A record that no longer replays names the release that it needs.

`unfused_records` are of `bba5c55`, which made a call for each part of a step. `elastic_record_of_0_5_0.tar.xz` is a run
of `sgp` with error feedback, in which rank 0 leaves and returns. The elastic runs of 0.2 and 0.27 copy a state to a new
member under other keys.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from builders import archives

import psgdsim
from psgdsim.cli import main
from psgdsim.errors import PsgdsimError
from psgdsim.real import record_format

UNFUSED = Path(__file__).parent / "unfused_records"


@pytest.mark.parametrize("name", ["fedavg", "all_reduce"])
def test_a_record_of_the_first_releases_names_its_commit(name):
    entries = [
        entry for file in record_format.record_files(UNFUSED / name).values() for entry in record_format.read(file)
    ]
    assert (entries[0].call, entries[-1].call) == ("begin", "end")
    with pytest.raises(PsgdsimError, match=r"psgdsim 0\.1\.0 \(commit bba5c55\) wrote this record"):
        psgdsim.replay(UNFUSED / name)


def test_local_steps_of_the_first_releases_are_replayed():
    assert psgdsim.replay(UNFUSED / "local_sgd").is_complete


@pytest.mark.parametrize(
    ("archive", "name", "release"),
    [
        ("elastic_record_of_0_5_0", ".", "0.5.0"),
        ("real_checkpoints", "elastic/diloco resumed", "0.2.0"),
        ("real_checkpoints", "elastic/streaming_diloco resumed", "0.2.0"),
        ("written_by_1ec7c1b", "elastic", "0.27.0"),
    ],
)
def test_the_command_names_the_release_and_fails(archive, name, release, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(archives.unpack(archive, tmp_path))
    with pytest.raises(SystemExit) as ended:
        main(["replay", name])
    assert ended.value.code == 1
    assert f"psgdsim {release} wrote this record" in " ".join(capsys.readouterr().err.split())
