"""A dashboard shows runs while they are under way, to nobody but whoever has its address, and nothing else."""

from __future__ import annotations

import re
import threading
from http.client import HTTPConnection
from urllib.parse import unquote

import numpy as np
import pytest

import psgdsim
from psgdsim.base.io.csv_files import dicts_to_csv
from psgdsim.cli import main
from psgdsim.report.html import index
from psgdsim.report.html.dashboard import DashboardPages
from psgdsim.report.html.server import DashboardServer
from psgdsim.runs.results import live
from psgdsim.runs.results.tail import ActiveRunCache
from psgdsim.runs.sweeps.table import PLAN_FILE, TABLE_FILE, SweepRecord, SweepTableWriter, summary_row

ODD = "<b>$x$ 100%25?#ü'\""


@pytest.fixture
def served(tmp_path, tiny):
    """Serve a folder with a run of an odd name, beside a secret; return a function that asks for a page."""
    root = tmp_path / "runs"
    psgdsim.run(tiny, out=root / ODD / "one")
    psgdsim.run({**tiny, "max_steps": 1}, out=tmp_path / "secret")
    (root / "link").symlink_to(tmp_path / "secret")
    server = DashboardServer(root)
    threading.Thread(target=server.serve_forever, args=(0.01,)).start()

    def ask(path, method="GET", **headers):
        connection = HTTPConnection("127.0.0.1", server.port, timeout=60)
        try:
            connection.request(method, path, headers=headers)
            answer = connection.getresponse()
            return answer, answer.read().decode("utf-8")
        finally:
            connection.close()

    ask.server = server
    yield ask
    server.shutdown()
    server.server_close()


def links(text):
    return re.findall(r"href='(/runs/[^']*)'", text)


def test_dashboard_requires_its_token_and_a_local_host_header(served):
    assert served.server.server_address[0] == "127.0.0.1"
    for path in ("/", "/?token=", "/?token=%FC", "/page.js"):
        assert served(path)[0].status == 403
    answer, text = served(served.server.address.partition(str(served.server.port))[2])
    cookie, *rules = answer.headers["Set-Cookie"].split("; ")
    assert (answer.status, {"HttpOnly", "SameSite=Strict"} <= {*rules}) == (200, True)
    assert served.server.token not in text
    assert served("/", Cookie=f"other=1; {cookie}")[0].status == 200
    assert served("/", Cookie=cookie[:-1])[0].status == 403
    for host in ("example.org", "[", ""):
        assert served("/", Cookie=cookie, Host=host)[0].status == 403
    assert served("/", Cookie=cookie, Host=f"localhost:{served.server.port}")[0].status == 200


def test_dashboard_escapes_names_and_serves_only_listed_runs(served):
    cookie = {"Cookie": served.server.cookie}
    answer, text = served("/", **cookie)
    assert "<b>" not in text
    assert "&lt;b&gt;$x$ 100%25?#ü&#x27;&quot;/one" in text
    assert len(links(text)) == 1
    page = served(links(text)[0], **cookie)
    assert (page[0].status, "<h1>&lt;b&gt;$x$" in page[1]) == (200, True)
    assert served("/overlay?run=" + re.search("value='(.*?)'", text)[1], **cookie)[0].status == 200
    assert served("/", **cookie, **{"If-None-Match": answer.headers["ETag"]})[0].status == 304
    for path in ("/runs/", "/runs/link", "/runs/../secret", "/runs/%2e%2e/secret", "/runs//etc", f"{links(text)[0]}/x"):
        assert served(path, **cookie)[0].status == 404
    assert served("/", method="POST", **cookie)[0].status == 501


def test_a_run_is_shown_while_it_is_under_way(tiny, tmp_path, monkeypatch):
    monkeypatch.setattr(live, "WRITE_INTERVAL", 0.0)
    monkeypatch.setattr(live, "INITIAL_BUDGET", 1e9)
    pages = DashboardPages(tmp_path)
    seen = []

    def look(_time, step, *_):
        if step > 1:
            seen.append((pages.page("/"), pages.page("/runs/run")))
            assert "Loss of each step" in pages.page("/overlay", {"run": ["run"]})

    psgdsim.run({**tiny, "evaluate": {"every": "1 step"}}, out=tmp_path / "run", progress=look)
    for listed, page in seen:
        part = re.search(r"<progress value='([\d.]+)'></progress>", listed)
        assert 0 < float(part[1]) < 1
        assert part[0] in page
        assert "still running" in page
    assert "<progress" not in pages.page("/")
    assert "still running" not in pages.page("/runs/run")


def test_a_run_is_shown_before_its_first_step(tmp_path):
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "scenario.yaml").write_text("name: begins")
    facts = {"scenario": "begins", "world_size": 1, "mode": "sim", "last_step": 9}
    run = live.LiveResultsWriter(tmp_path / "run", facts)
    run.enter_stage("reading the data")
    pages = DashboardPages(tmp_path)
    assert "reading the data" in pages.page("/")
    assert "<h1>Overlay</h1>" in pages.page("/overlay", {"run": ["run"]})
    assert "Simulated with 1 worker; still running" in pages.page("/runs/run")
    run.end()
    assert "failed: reading the data" in pages.page("/")


def test_a_sweep_says_how_many_runs_there_are(tiny, tmp_path):
    rows = []
    for size in ("1", "2"):
        folder = tmp_path / "sizes" / f"world_size={size}"
        psgdsim.run({**tiny, "max_steps": 1, "world_size": int(size)}, out=folder)
        record = SweepRecord(folder, size, {"world_size": size, "seed": "1"}, None)
        record.write()
        rows.append(summary_row(record))
    (tmp_path / "sizes" / TABLE_FILE).write_text(dicts_to_csv([], rows))
    pages = DashboardPages(tmp_path)
    assert "sweep of 2 runs" in pages.page("/")
    page = pages.page("/runs/sizes")
    assert links(page) == ["/runs/sizes/world_size%3D2", "/runs/sizes/world_size%3D1"]
    assert "Speed-up over one worker" in page
    assert all("Simulated with" in pages.page(unquote(link)) for link in links(page))
    (tmp_path / "sizes" / PLAN_FILE).write_text('{"runs": 8}')
    assert "killed at 25 %: 2 of 8 runs" in pages.page("/")


def test_of_a_growing_table_only_new_rows_are_read(tmp_path):
    facts = {"scenario": "grows", "world_size": 1, "mode": "sim"}
    run, runs = live.LiveResultsWriter(tmp_path, facts), ActiveRunCache()

    def add(*steps, **more):
        run._steps.add_rows([{"rank": 0, "step": step, "loss": 1 / step, **more} for step in steps])
        run._steps.flush()

    assert len(runs.open(tmp_path).steps["step"]) == 0
    add(1, 2)
    assert runs.open(tmp_path).steps["step"].tolist() == [1, 2]
    with (tmp_path / "live" / "steps.csv").open("a", newline="") as file:
        file.write("0,")  # half a row
    assert runs.open(tmp_path).steps["step"].tolist() == [1, 2]
    with (tmp_path / "live" / "steps.csv").open("a", newline="") as file:
        file.write("3" + "," * (len(run._steps._columns) - 2) + "\n")
    found = runs.open(tmp_path).steps
    np.testing.assert_array_equal(found["loss"], [1, 0.5, np.nan])
    assert found["rank"].dtype.kind == "i"
    add(4, version=7)  # another column: the file is written anew
    assert runs.open(tmp_path).steps["version"].tolist()[3:] == [7]
    run.discard_results()
    add(1)
    assert runs.open(tmp_path).steps["step"].tolist() == [1]
    run.end()


def test_a_folder_that_is_not_there_is_one_clear_error(tmp_path, capsys):
    with pytest.raises(SystemExit) as error:
        main(["dashboard", str(tmp_path / "rnus")])
    assert error.value.code != 0
    assert (
        capsys.readouterr().err.strip() == f"{tmp_path / 'rnus'}: no such folder; expected one that runs are written to"
    )


def test_killed_sweep_without_finished_runs_shows_zero_progress(tmp_path):
    SweepTableWriter(tmp_path, ["one", "two"], ["seed"]).write()
    (tmp_path / PLAN_FILE).write_text('{"runs": 2}')
    assert index.read_progress(tmp_path)[:3] == (
        "killed",
        "sweep of 2 runs",
        "0 of 2 runs; the same command continues it",
    )
