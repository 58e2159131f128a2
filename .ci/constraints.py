"""Write constraints.txt: the versions that this environment has of the libraries that pyproject.toml names."""

import sys
import tomllib
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.version import Version

ROOT = Path(__file__).parents[1]
LEFT_OUT = {"psgdsim", "ray"}  # the gate does not install Ray
HEADER = """\
# The versions that the tests ran with, on {platform} with Python {python}. Written by `make constraints`.
# Use: pip install -e ".[dev]" -c constraints.txt
"""

project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
groups = [project["dependencies"], *project["optional-dependencies"].values()]
names = {Requirement(line).name.lower() for group in groups for line in group} - LEFT_OUT
try:
    # Without a local part such as +cpu, any build of a version will do.
    pins = [f"{name}=={Version(metadata.version(name)).public}\n" for name in sorted(names)]
except metadata.PackageNotFoundError as error:
    sys.exit(f"{error.name} is not installed; use the environment of `CI_SCRATCH=DIR .ci/run`, which is DIR/venv")
header = HEADER.format(platform=sys.platform, python=f"{sys.version_info.major}.{sys.version_info.minor}")
(ROOT / "constraints.txt").write_text(header + "".join(pins), encoding="utf-8")
