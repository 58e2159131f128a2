"""The dashboard's pages: an index of a folder, and a report on each finished or running run or sweep."""

from __future__ import annotations

import html
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from threading import Lock
from typing import Final
from urllib.parse import quote

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.units import time_left_text, time_text
from psgdsim.report.compare.groups import Group, groups, read
from psgdsim.report.html import index, sections
from psgdsim.report.html.index import State, state
from psgdsim.report.html.page import whole
from psgdsim.report.html.question import Question
from psgdsim.report.units import bytes_text
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.results.tail import LiveRuns

MAX_ROWS: Final = 500
"""The maximum number of runs in a list."""

PREFIX: Final = "/runs/"
OVERLAY: Final = "/overlay"

_HEAD: Final = "<link rel='icon' href='data:,'><script src='/page.js'></script>"
_PLOTLY: Final = "<script src='/plotly.js'></script>"
_TOOLS: Final = (
    "<div class='tools'><input id='filter' type='search' aria-label='Filter' placeholder='Name, setting or status'>"
    "<button id='overlay' disabled>Overlay the selected runs</button></div>"
)
_COLUMNS: Final = ("run", "settings", "status", "test accuracy", "time", "sent", "last change")
_ORDER: Final = {"running": 0, "failed": 1, "unreadable": 1}


class Dashboard:
    """Writes the pages about the runs and sweeps in a folder."""

    def __init__(self, root: Path) -> None:
        self._root, self._live, self._lock = root, LiveRuns(), Lock()

    def page(self, path: str, query: Mapping[str, Sequence[str]] | None = None) -> str | None:
        """Return the page at a URL path, or None. Only listed runs and sweeps are served.

        In the query, `filter` has the words that listed runs must match, and `run` the names of those to overlay.
        """
        found, query = index.find(self._root), query or {}
        words = " ".join(query.get("filter", ())).lower().split()
        if path == "/":
            return self._overview(found, words)
        with self._lock:  # one report at a time: the runs need the CPU, too
            if path == OVERLAY:
                places = {name: place for name in query.get("run", ()) if (place := _locate(found, name))}
                return self._overlay(places) if places else None
            name = path.removeprefix(PREFIX)
            if not path.startswith(PREFIX) or (place := _locate(found, name)) is None:
                return None
            return self._details(name, place, "" if name in found else name.rpartition("/")[0], words)

    def _overview(self, found: Mapping[str, Path], words: Sequence[str]) -> str:
        name = self._root.resolve().name or "/"
        rows = [_TOOLS, "".join(_table(found, "", words))]
        nothing = "<p>No runs yet. They appear here as soon as they begin.</p>"
        return whole(name, [f"<h1>{html.escape(name)}</h1>", *(rows if found else [nothing])], _HEAD)

    def _overlay(self, places: Mapping[str, Path]) -> str:
        curves, empty = list[Group](), list[str]()
        is_one_folder = len({name.rpartition("/")[0] for name in places}) == 1
        for name, place in places.items():
            try:
                curves += self._curves(name.rpartition("/")[2] if is_one_folder else name, place)
            except PsgdsimError:
                empty.append(name)
        content = ["<nav><a href='/'>All runs</a></nav><h1>Overlay</h1>"]
        if empty:
            content.append(f"<p>No results so far: {html.escape('; '.join(empty))}</p>")
        return whole("Overlay", [*content, *(sections.of_overlay(curves) if curves else ())], _PLOTLY + _HEAD)

    def _curves(self, name: str, place: Path) -> list[Group]:
        """Return a run, or each setting of a sweep; raise `PsgdsimError` if there are no tables yet."""
        if index.is_sweep(place):
            return [Group({"": name, **group.settings}, group.runs) for group in groups(read([place]).runs)]
        run = _opened(self._live.open(place))
        _ = run.steps, run.evals
        return [Group({"": name}, (run,))]

    def _details(self, name: str, place: Path, sweep: str, words: Sequence[str]) -> str:
        now, title = state(place), name.removeprefix(f"{sweep}/")
        above = {"/": "All runs", **({_address(sweep): sweep} if sweep else {})}
        links = (f"<a href='{address}'>{html.escape(text)}</a>" for address, text in above.items())
        to_runs = "<a href='#runs'>Runs of this sweep</a>" if index.is_sweep(place) else ""
        content = [f"<nav>{' / '.join(links)}{to_runs}</nav><h1>{html.escape(title)}</h1>"]
        if now.status == "running" or (index.is_sweep(place) and now.status != "completed"):
            content.append(f"<p>{_status(now)}</p>")
        if now.status == "running" and not index.is_sweep(place):
            content += sections.of_run(self._live.open(place))
        else:
            with suppress(PsgdsimError):  # a sweep of which no run has completed
                content.append(_content(place, now.changed))
        if index.is_sweep(place):
            runs = index.runs_of(place)
            content += [f"<h2 id='runs'>{len(runs)} runs</h2>", _TOOLS, "".join(_table(runs, f"{name}/", words))]
        return whole(title, content, _PLOTLY + _HEAD)


def _locate(found: Mapping[str, Path], name: str) -> Path | None:
    """Return the folder of a listed run or sweep, or of a run in a listed sweep."""
    sweep, _, run = name.rpartition("/")
    return found.get(name) or (index.runs_of(found[sweep]).get(run) if sweep in found else None)


@lru_cache(maxsize=16)
def _content(place: Path, _changed: float) -> str:
    """Return the report on the completed runs."""
    reading = read([place])
    runs = [run._replace(result=_opened(run.result)) for run in reading.runs]
    return "\n".join(sections.of_runs(reading._replace(runs=runs), Question()))


def _opened(run: StoredRun) -> StoredRun:
    """Return the cached copy of a completed run, whose tables are already loaded; other runs as given."""
    return _remembered(run.folder, index.state(run.folder).changed) if run.summary["status"] == "completed" else run


@lru_cache(maxsize=256)
def _remembered(place: Path, _changed: float) -> StoredRun:
    return load_run(place)


def _table(folders: Mapping[str, Path], prefix: str, words: Sequence[str]) -> Iterator[str]:
    """Yield a table of the runs that match all words: running and failed ones first, then the most recent."""
    states = {name: state(folder) for name, folder in folders.items()}
    settings = index.settings(folders, states)
    texts = {
        name: f"{name} {settings.get(name, '')} {each.status} {each.what}".lower() for name, each in states.items()
    }
    matches = [item for item in states.items() if all(word in texts[item[0]] for word in words)]
    ranked = sorted(matches, key=lambda item: (_ORDER.get(item[1].status, len(_ORDER)), -item[1].changed))
    yield f"<div class='wide'><table class='list'><tr>{''.join(f'<th>{column}</th>' for column in _COLUMNS)}</tr>"
    for name, each in ranked[:MAX_ROWS]:
        cells = _cells(name, prefix, each, settings.get(name, ""))
        yield f"<tr>{''.join(f'<td>{cell}</td>' for cell in cells)}</tr>"
    yield "</table>"
    if len(ranked) > MAX_ROWS:
        yield f"<p>{len(ranked) - MAX_ROWS} more are not shown.</p>"
    if words:
        yield f"<p>{len(ranked)} of {len(states)} match the filter.</p>"
    yield "</div>"


def _cells(name: str, prefix: str, now: State, settings: str) -> Iterator[str]:
    """Yield the HTML of a row's cells, in the order of `_COLUMNS`."""
    box = f"<input type='checkbox' aria-label='Select' value='{quote(os.fsencode(prefix + name))}'>"
    link = f"<a href='{_address(prefix + name)}'>{html.escape(name)}</a>"
    yield f"{box} {link}<br><small>{html.escape(now.what)}</small>"
    yield html.escape(settings)
    yield _status(now)
    yield "" if now.accuracy is None else f"{100 * now.accuracy:.1f} %"
    yield "" if now.seconds is None else time_text(now.seconds)
    yield "" if now.nbytes is None else bytes_text(now.nbytes)
    yield time.strftime("%d %b, %H:%M", time.localtime(now.changed)) if now.changed else ""


def _address(name: str) -> str:
    return PREFIX + quote(os.fsencode(name))


def _status(now: State) -> str:
    if now.status != "running":
        part = f" at {100 * now.part:.0f} %" if now.status in ("stopped", "killed") and now.part is not None else ""
        return html.escape(f"{now.status}{part}{f': {now.detail}' if now.detail else ''}")
    bar = "" if now.part is None else f"<progress value='{now.part:.3f}'></progress> {100 * now.part:.0f} %"
    left = "" if now.left is None else f"about {time_left_text(now.left)} left"
    return ", ".join(part for part in (bar, html.escape(now.detail), left) if part) or "running"
