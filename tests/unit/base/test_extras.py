"""The advice to install an extra fits the installation, and never names psgdsim as a package to fetch."""

from __future__ import annotations

import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest

from psgdsim.base.extras import install_command

ROOT = Path(__file__).parents[3]

METADATA = """\
Name: psgdsim
Version: 1
Requires-Dist: numpy>=2
Requires-Dist: pandas>=2.2; extra == "pandas"
Requires-Dist: jupyterlab<5,>=4; extra == "notebooks"
Requires-Dist: psgdsim[pandas]; extra == "notebooks"
"""


@pytest.fixture
def environment(tmp_path, monkeypatch):
    """An environment with the metadata of psgdsim, whose interpreter is not on the path."""
    (tmp_path / "METADATA").write_text(METADATA)
    monkeypatch.setattr(metadata, "distribution", lambda name: metadata.PathDistribution(tmp_path))
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "executable", "/my env/bin/python")
    return tmp_path


def test_pip_is_that_of_the_running_interpreter(environment):
    assert install_command("notebooks") == """'/my env/bin/python' -m pip install "jupyterlab<5,>=4" "pandas>=2.2\""""
    assert install_command("notebooks", without="jupyterlab").endswith('install "pandas>=2.2"')


def test_uv_is_told_the_environment(environment):
    (environment / "INSTALLER").write_text("uv\n")
    assert install_command("pandas") == """uv pip install --python '/my env/bin/python' "pandas>=2.2\""""


def test_pipx_injects(environment):
    (environment / "pipx_metadata.json").touch()
    assert install_command("pandas") == f'pipx inject {environment.name} "pandas>=2.2"'


def test_an_extra_that_old_metadata_lacks_comes_from_the_clone(environment):
    assert install_command("zstd").endswith(f" -m pip install -e '{ROOT}[zstd]'")


def test_no_real_extra_names_psgdsim():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert [name for name in extras if '"psgdsim' in install_command(name)] == []
    assert install_command("zstd").endswith(' "zstandard>=0.22"')


def test_no_message_assumes_a_clone():
    files = [file.name for file in (ROOT / "psgdsim").rglob("*.py") if "pip install -e" in file.read_text()]
    assert files == ["extras.py"]
