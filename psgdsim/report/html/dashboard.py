"""The dashboard's pages: an index of a folder, and a report on each finished or running run or sweep."""

from __future__ import annotations

import html
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from threading import Lock
from typing import Final
from urllib.parse import quote

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.file_list import DamagedFile, suppress_unless_damaged
from psgdsim.base.units import time_left_text, time_text
from psgdsim.report.compare.groups import SeedGroup, group_runs, read_runs
from psgdsim.report.html import index, sections
from psgdsim.report.html.index import FolderProgress, read_progress
from psgdsim.report.html.page import html_document
from psgdsim.report.html.question import ReportOptions
from psgdsim.report.units import bytes_text
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.results.tail import ActiveRunCache

MAX_ROWS: Final = 500
"""The maximum number of runs in a list."""

RUNS_PATH: Final = "/runs/"
OVERLAY_PATH: Final = "/overlay"

_HEAD: Final = "<link rel='icon' href='data:,'><script src='/page.js'></script>"
_PLOTLY: Final = "<script src='/plotly.js'></script>"
_TOOLBAR: Final = (
    "<div class='tools'><input id='filter' type='search' aria-label='Filter' placeholder='Name, setting or status'>"
    "<button id='overlay' disabled>Overlay the selected runs</button></div>"
)
_COLUMNS: Final = ("run", "settings", "status", "test accuracy", "time", "sent", "last change")
_STATUS_ORDER: Final = {"running": 0, "failed": 1, "unreadable": 1}


class DashboardPages:
    """Writes the pages about the runs and sweeps in a folder."""

    def __init__(self, root: Path) -> None:
        self._root, self._live, self._lock = root, ActiveRunCache(), Lock()

    def page(self, path: str, query: Mapping[str, Sequence[str]] | None = None) -> str | None:
        """Return the page at a URL path, or None. Only listed runs and sweeps are served.

        In the query, `filter` has the words that listed runs must match, and `run` the names of the runs to overlay.
        """
        folders, query = index.find_folders(self._root), query or {}
        words = " ".join(query.get("filter", ())).lower().split()
        if path == "/":
            return self._overview_page(folders, words)
        with self._lock:  # one report at a time: the runs need the CPU, too
            if path == OVERLAY_PATH:
                places = {name: place for name in query.get("run", ()) if (place := _find_folder(folders, name))}
                return self._overlay_page(places) if places else None
            name = path.removeprefix(RUNS_PATH)
            if not path.startswith(RUNS_PATH) or (place := _find_folder(folders, name)) is None:
                return None
            return self._details_page(name, place, "" if name in folders else name.rpartition("/")[0], words)

    def _overview_page(self, folders: Mapping[str, Path], words: Sequence[str]) -> str:
        name = self._root.resolve().name or "/"
        rows = [_TOOLBAR, "".join(_runs_table(folders, "", words))]
        nothing = "<p>No runs yet. They appear here as soon as they begin.</p>"
        return html_document(name, [f"<h1>{html.escape(name)}</h1>", *(rows if folders else [nothing])], _HEAD)

    def _overlay_page(self, places: Mapping[str, Path]) -> str:
        curves, empty = list[SeedGroup](), list[str]()
        is_one_folder = len({name.rpartition("/")[0] for name in places}) == 1
        for name, place in places.items():
            try:
                curves += self._load_seed_groups(name.rpartition("/")[2] if is_one_folder else name, place)
            except DamagedFile:
                raise
            except PsgdsimError:
                empty.append(name)
        content = ["<nav><a href='/'>All runs</a></nav><h1>Overlay</h1>"]
        if empty:
            content.append(f"<p>No results so far: {html.escape('; '.join(empty))}</p>")
        return html_document(
            "Overlay", [*content, *(sections.overlay_sections(curves) if curves else ())], _PLOTLY + _HEAD
        )

    def _load_seed_groups(self, name: str, place: Path) -> list[SeedGroup]:
        """Return a run, or each setting of a sweep; raise `PsgdsimError` if there are no tables yet."""
        if index.is_sweep(place):
            return [
                SeedGroup({"": name, **group.settings}, group.runs) for group in group_runs(read_runs([place]).runs)
            ]
        run = _reuse_if_completed(self._live.open(place))
        _ = run.steps, run.evals
        return [SeedGroup({"": name}, (run,))]

    def _details_page(self, name: str, place: Path, sweep: str, words: Sequence[str]) -> str:
        now, title = read_progress(place), name.removeprefix(f"{sweep}/")
        above = {"/": "All runs", **({_run_url(sweep): sweep} if sweep else {})}
        links = (f"<a href='{address}'>{html.escape(text)}</a>" for address, text in above.items())
        to_runs = "<a href='#runs'>Runs of this sweep</a>" if index.is_sweep(place) else ""
        content = [f"<nav>{' / '.join(links)}{to_runs}</nav><h1>{html.escape(title)}</h1>"]
        if now.status == "running" or (index.is_sweep(place) and now.status != "completed"):
            content.append(f"<p>{_status_html(now)}</p>")
        if now.status == "running" and not index.is_sweep(place):
            content += sections.run_sections(self._live.open(place))
        else:
            with suppress_unless_damaged():  # a sweep of which no run has completed
                content.append(_cached_report(place, now.changed))
        if index.is_sweep(place):
            runs = index.sweep_run_folders(place)
            content += [f"<h2 id='runs'>{len(runs)} runs</h2>", _TOOLBAR, "".join(_runs_table(runs, f"{name}/", words))]
        return html_document(title, content, _PLOTLY + _HEAD)


def _find_folder(folders: Mapping[str, Path], name: str) -> Path | None:
    """Return the folder of a listed run or sweep, or of a run in a listed sweep."""
    sweep, _, run = name.rpartition("/")
    return folders.get(name) or (index.sweep_run_folders(folders[sweep]).get(run) if sweep in folders else None)


@lru_cache(maxsize=16)
def _cached_report(place: Path, _changed: float) -> str:
    """Return the report on the completed runs."""
    reading = read_runs([place])
    runs = [run._replace(result=_reuse_if_completed(run.result)) for run in reading.runs]
    return "\n".join(sections.report_sections(reading._replace(runs=runs), ReportOptions()))


def _reuse_if_completed(run: StoredRun) -> StoredRun:
    """Return the cached copy of a completed run, whose tables are already loaded; other runs as given."""
    is_completed = run.summary["status"] == "completed"
    return _load_run_cached(run.folder, read_progress(run.folder).changed) if is_completed else run


@lru_cache(maxsize=256)
def _load_run_cached(place: Path, _changed: float) -> StoredRun:
    return load_run(place)


def _runs_table(folders: Mapping[str, Path], prefix: str, words: Sequence[str]) -> Iterator[str]:
    """Yield a table of the runs that match all words: running and failed ones first, then the most recent."""
    states = {name: read_progress(folder) for name, folder in folders.items()}
    settings = index.run_labels(folders, states)
    texts = {
        name: f"{name} {settings.get(name, '')} {progress.status} {progress.what}".lower()
        for name, progress in states.items()
    }
    matches = [item for item in states.items() if all(word in texts[item[0]] for word in words)]
    ranked = sorted(matches, key=lambda item: (_STATUS_ORDER.get(item[1].status, len(_STATUS_ORDER)), -item[1].changed))
    yield f"<div class='wide'><table class='list'><tr>{''.join(f'<th>{column}</th>' for column in _COLUMNS)}</tr>"
    for name, progress in ranked[:MAX_ROWS]:
        cells = _row_cells(name, prefix, progress, settings.get(name, ""))
        yield f"<tr>{''.join(f'<td>{cell}</td>' for cell in cells)}</tr>"
    yield "</table>"
    if len(ranked) > MAX_ROWS:
        yield f"<p>{len(ranked) - MAX_ROWS} more are not shown.</p>"
    if words:
        yield f"<p>{len(ranked)} of {len(states)} match the filter.</p>"
    yield "</div>"


def _row_cells(name: str, prefix: str, progress: FolderProgress, settings: str) -> Iterator[str]:
    """Yield the HTML of a row's cells, in the order of `_COLUMNS`."""
    box = f"<input type='checkbox' aria-label='Select' value='{quote(os.fsencode(prefix + name))}'>"
    link = f"<a href='{_run_url(prefix + name)}'>{html.escape(name)}</a>"
    yield f"{box} {link}<br><small>{html.escape(progress.what)}</small>"
    yield html.escape(settings)
    yield _status_html(progress)
    yield "" if progress.accuracy is None else f"{100 * progress.accuracy:.1f} %"
    yield "" if progress.seconds is None else time_text(progress.seconds)
    yield "" if progress.nbytes is None else bytes_text(progress.nbytes)
    yield time.strftime("%d %b, %H:%M", time.localtime(progress.changed)) if progress.changed else ""


def _run_url(name: str) -> str:
    return RUNS_PATH + quote(os.fsencode(name))


def _status_html(progress: FolderProgress) -> str:
    percent = "" if progress.part is None else f"{100 * progress.part:.0f} %"
    if progress.status != "running":
        part = f" at {percent}" if percent and progress.status in ("stopped", "killed") else ""
        return html.escape(f"{progress.status}{part}{f': {progress.detail}' if progress.detail else ''}")
    bar = f"<progress value='{progress.part:.3f}'></progress> {percent}" if percent else ""
    left = "" if progress.left is None else f"about {time_left_text(progress.left)} left"
    return ", ".join(part for part in (bar, html.escape(progress.detail), left) if part) or "running"
