"""The advice to install an extra fits the installation, and never names psgdsim as a package to fetch."""

from __future__ import annotations

import shutil
import tomllib
from importlib import metadata
from pathlib import Path
from types import SimpleNamespace

import pytest

from psgdsim.base.libraries import extras
from psgdsim.base.libraries.extras import install_command
from psgdsim.base.system import platforms

ROOT = Path(__file__).parents[3]

METADATA = """\
Name: psgdsim
Version: 1
Requires-Dist: numpy>=2
Requires-Dist: pandas>=2.2; extra == "pandas"
Requires-Dist: jupyterlab<5,>=4; extra == "notebooks"
Requires-Dist: psgdsim[pandas]; extra == "notebooks"
"""

OWN_PIP = "'/my env/bin/python' -m pip install"
UV = "uv pip install --python '/my env/bin/python'"


@pytest.fixture
def environment(tmp_path, monkeypatch):
    """An environment with the metadata of psgdsim, whose interpreter is not on the path."""
    (tmp_path / "METADATA").write_text(METADATA)
    monkeypatch.setattr(metadata, "distribution", lambda name: metadata.PathDistribution(tmp_path))
    system = SimpleNamespace(prefix=str(tmp_path), executable="/my env/bin/python")
    monkeypatch.setattr(platforms, "IS_WINDOWS", False)
    monkeypatch.setattr(extras, "sys", system)
    monkeypatch.setattr(extras, "CORE_REQUIREMENTS", "core.txt")
    monkeypatch.setattr(extras, "find_spec", lambda name: name)
    monkeypatch.setattr(shutil, "which", lambda name: None)
    return tmp_path


def test_pip_is_that_of_the_running_interpreter(environment):
    assert install_command("notebooks") == f'{OWN_PIP} "jupyterlab<5,>=4" "pandas>=2.2" -r core.txt'
    assert install_command("notebooks", without="jupyterlab") == f'{OWN_PIP} "pandas>=2.2" -r core.txt'


@pytest.mark.parametrize(
    ("installer", "tools", "start"),
    [
        ("uv", ["uv"], UV),
        ("uv", ["uv", "pip"], UV),
        ("uv", [], UV),
        ("uv", ["pip"], OWN_PIP),
        ("pip", ["uv", "pip"], OWN_PIP),
        ("pdm", ["uv"], UV),
        ("pip", [], "pip --python '/my env/bin/python' install"),
    ],
)
def test_the_installer_is_one_that_the_user_has(environment, monkeypatch, installer, tools, start):
    (environment / "INSTALLER").write_text(f"{installer}\n")
    find = {tool: tool for tool in tools}.get
    monkeypatch.setattr(extras, "find_spec", find)
    monkeypatch.setattr(shutil, "which", find)
    assert install_command("pandas") == f'{start} "pandas>=2.2" -r core.txt'
    assert install_command("zstd").startswith(f"{start} -e ")


def test_pipx_resolves_all_requirements_together(environment):
    (environment / "pipx_metadata.json").touch()
    assert install_command("pandas") == f'pipx runpip {environment.name} install "pandas>=2.2" -r core.txt'


@pytest.mark.parametrize(
    ("shell", "folder", "program", "file"),
    [
        ("cmd", r"C:\env", r"C:\env\python.exe", r"C:\env\core.txt"),
        ("PowerShell", r"C:\env", r"C:\env\python.exe", r"C:\env\core.txt"),
        ("cmd", r"C:\my env", r'"C:\my env\python.exe"', r'"C:\my env\core.txt"'),
        ("PowerShell", r"C:\my env", r'& "C:\my env\python.exe"', r'"C:\my env\core.txt"'),
    ],
)
def test_paths_are_quoted_for_the_shells_of_windows(environment, monkeypatch, shell, folder, program, file):
    monkeypatch.setattr(platforms, "IS_WINDOWS", True)
    extras.sys.executable = rf"{folder}\python.exe"
    monkeypatch.setattr(extras, "CORE_REQUIREMENTS", rf"{folder}\core.txt")
    monkeypatch.delenv("PROMPT", raising=False)
    if shell == "cmd":
        monkeypatch.setenv("PROMPT", "$P$G")
    assert install_command("pandas") == f'{program} -m pip install "pandas>=2.2" -r {file}'


def test_an_extra_that_old_metadata_lacks_comes_from_the_clone(environment):
    assert install_command("zstd").endswith(f" -m pip install -e '{ROOT}[zstd]'")


def test_a_library_below_its_bound_is_refused(environment, monkeypatch):
    versions = {"pandas": "2.1.14", "jupyterlab": "10.0.dev0"}
    monkeypatch.setattr(metadata, "version", versions.get)
    extras.check_versions("notebooks", "jupyterlab")
    with pytest.raises(ValueError, match=r"needs pandas 2\.2 or later, not 2\.1\.14: .* -m pip install"):
        extras.check_versions("notebooks", "jupyterlab", "pandas")
    versions["pandas"] = "2.2.0"
    extras.check_versions("notebooks", "pandas")


def test_no_real_extra_names_psgdsim():
    names = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert [name for name in names if '"psgdsim' in install_command(name)] == []
    assert ' "zstandard>=0.22" -r ' in install_command("zstd")


def test_no_message_assumes_a_clone():
    files = [file.name for file in (ROOT / "psgdsim").rglob("*.py") if b"pip install -e" in file.read_bytes()]
    assert files == []
