"""The time left follows from the steps that this command has made."""

from types import SimpleNamespace

from psgdsim.runs.console import progress


def test_the_steps_before_a_resume_do_not_count(monkeypatch):
    lines, now = [], [0.0]
    monkeypatch.setattr(progress, "clock", SimpleNamespace(monotonic=lambda: now[-1]))
    monkeypatch.setattr(progress, "open_screen", lambda: SimpleNamespace(write=lines.append, close=lambda: None))
    with progress.ProgressLine() as line:
        for seconds, step in [(5.0, 300), (15.0, 400)]:
            now.append(seconds)
            line(0.0, step, 1000, None, 0)
    assert lines[-1].endswith("  60 s left")
