"""The notebooks run from start to end, at a tiny scale, and are kept in the repository as they ran."""

from __future__ import annotations

import importlib.util
import json
import re
import sys
from pathlib import Path

import nbformat
import pytest

from psgdsim.base.system.platforms import IS_WINDOWS

FOLDER = Path(__file__).parents[2] / "notebooks"
NOTEBOOKS = sorted(FOLDER.glob("*.ipynb"))

SMALL = {
    "codecs": "SEEDS, STEPS = 1, 10",
    "coding": "SEEDS, TARGET, SIZES, ONLY = 1, 0.2, [1], {'method': ['linear code', 'ASGD']}",
    "many_machines": "SIZES, SEEDS, STEPS = [1, 2], 1, 4",
    "speedup_curves": "SIMULATED, CCDC_SIZES = {'world_size': [2, 3], 'method': ['linear code']}, [3, 4]; "
    "MEASURED = [{'world_size': [2], 'method': ['linear code'], 'cluster': ['fast switch']}]",
    "strategies": "SEEDS, STEPS = 1, 10",
    "which_method": "BANDWIDTHS, SEEDS, TARGET, CHANGES = '1 Gbit/s,1 Tbit/s', 1, 9, ['world_size=2', 'max_steps=4', "
    "'model={kind: softmax_regression}', 'sweep.grid={batch_size: [2]}']",
    "write_your_own": "SEEDS, STEPS = 1, 10",
}
"""What takes the place of a notebook's parameters."""

# An absolute path, on Unix or Windows.
MACHINE_PATH = re.compile(r"(?<![\w.:/])/\w+/|[A-Z]:\\")

_SPEC = importlib.util.spec_from_file_location("run_notebooks", FOLDER / "run.py")
run = importlib.util.module_from_spec(_SPEC)
_SPEC.loader.exec_module(run)


@pytest.mark.real
@pytest.mark.timeout(600)  # a dozen runs, each of which compiles its own
@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_notebook_runs(path: Path, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    python = sys.executable if IS_WINDOWS else str(request.getfixturevalue("bin_folder") / "python")
    before = sorted(FOLDER.rglob("*"))
    ended = run.execute(path, tmp_path, SMALL[path.stem], python)
    assert len(run.pictures(ended)) == len(run.pictures(nbformat.read(path, as_version=4)))
    assert sorted(FOLDER.rglob("*")) == before


@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_notebook_is_kept_as_it_ran(path: Path) -> None:
    notebook = nbformat.read(path, as_version=4)
    nbformat.validate(notebook)
    cells = [cell for cell in notebook.cells if cell.cell_type == "code"]
    assert [cell.execution_count for cell in cells] == list(range(1, len(cells) + 1))
    kinds = [output.output_type for cell in cells for output in cell.outputs]
    assert "error" not in kinds
    assert run.pictures(notebook)


@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_notebook_has_no_local_paths_or_machine_metadata(path: Path) -> None:
    notebook = json.loads(path.read_text(encoding="utf-8"))
    assert notebook["metadata"] == {
        "kernelspec": {"display_name": "Python 3", "language": "python", "name": "python3"},
        "language_info": {"name": "python"},
    }
    assert all(cell["metadata"].keys() <= {"tags"} for cell in notebook["cells"])
    texts = [cell["source"] for cell in notebook["cells"]]
    texts += [o.get("text", "") for cell in notebook["cells"] for o in cell.get("outputs", [])]
    assert MACHINE_PATH.findall(" ".join("".join(text) for text in texts)) == []
    assert path.stat().st_size < 500_000
