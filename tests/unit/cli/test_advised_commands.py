"""A command that psgdsim advises can be pasted into the user's shell."""

from dataclasses import replace
from pathlib import Path

import pytest
from builders.finished_run import write_run

import psgdsim
from psgdsim.base.errors import Interrupted
from psgdsim.base.output.wording import cli_wording
from psgdsim.base.system import platforms
from psgdsim.cli import output
from psgdsim.runs.restarts import resume_command


@pytest.mark.parametrize(("is_windows", "quote"), [(False, "'"), (True, '"')], ids=["unix", "windows"])
def test_words_with_spaces_are_quoted(is_windows, quote, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    run = psgdsim.load_run(write_run(Path("my run")))
    monkeypatch.setattr(output, "saved_steps", lambda _: [3])
    monkeypatch.setattr(platforms, "IS_WINDOWS", is_windows)
    resume = f"psgdsim resume {quote}{run.folder}{quote}"
    with cli_wording():
        assert resume in resume_command(run.folder)
        with pytest.raises(Interrupted) as raised:
            output.finish(replace(run, error=Interrupted(2)), is_json=False)
    assert raised.value.__notes__[-1].endswith(resume)
    assert f"psgdsim explain {quote}my run{quote}" in capsys.readouterr().out
