"""Follow the install advice of each extra in a fresh environment, check the requirements, and use the feature.

    python .ci/extras.py                      every extra, with pip
    python .ci/extras.py --uv                 with uv, in environments without pip
    python .ci/extras.py zstd mlflow,privacy  only these; extras joined by commas go into one environment, in turn

It needs Unix. The installers' own variables, such as PIP_CONSTRAINT, can choose a small build of PyTorch.
"""

import argparse
import os
import runpy
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from extra_features import FEATURES, SUPPORT

ROOT = Path(__file__).resolve().parents[1]
ADVISE = "import sys; from psgdsim.base.libraries.extras import install_command; print(install_command(sys.argv[1]))"
TIMEOUT = 1800

isolated = runpy.run_path(str(SUPPORT / "harness" / "isolation.py"))["isolated"]


def run(*command: str | Path, folder: Path) -> str:
    """Run a command in a folder, where the clone cannot stand in for the installed package; return its output."""
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    return subprocess.check_output(
        command, cwd=folder, env=variables, stderr=subprocess.PIPE, text=True, timeout=TIMEOUT
    )


def pip(environment: Path, *arguments: str | Path, has_uv: bool) -> None:
    """Run a command of pip, or uv's command of that name, on an environment."""
    python = environment / "bin/python"
    if has_uv:
        run("uv", "pip", *arguments, "--python", python, folder=environment)
    else:
        run(python, "-m", "pip", *arguments, folder=environment)


def install_core(environment: Path, *, has_uv: bool) -> None:
    """Make an environment with psgdsim and no extra."""
    create = ["uv", "venv", "--python", sys.executable] if has_uv else [sys.executable, "-m", "venv"]
    run(*create, environment, folder=ROOT)
    pip(environment, "install", ROOT, has_uv=has_uv)
    # The copies of the environment inherit the modules that this compiles.
    run(environment / "bin/python", "-m", "psgdsim", "run", "ccdc_8nodes", "--set", "max_steps=1", folder=environment)


def try_extras(extras: list[str], core: Path, *, has_uv: bool) -> None:
    """Add extras to a copy of the core environment, and use them."""
    with tempfile.TemporaryDirectory(dir=core.parent) as scratch:
        folder = Path(scratch)
        environment = folder / "my env"  # the advice must quote this
        shutil.copytree(core, environment, symlinks=True, copy_function=os.link)
        python = environment / "bin/python"
        for extra in extras:
            advice = run(python, "-c", ADVISE, extra, folder=folder)
            run("sh", "-c", advice, folder=folder)
            pip(environment, "check", has_uv=has_uv)
        run(python, "-m", "psgdsim", "check", "ccdc_8nodes", folder=folder)
        for extra in extras:
            use = isolated(python, ROOT / ".ci/extra_features.py", extra)
            run(*use, folder=Path(tempfile.mkdtemp(dir=folder)))


def main() -> int:
    """Try the extras on the command line, and return the number of failures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--uv", action="store_true")
    parser.add_argument("extras", nargs="*", default=list(FEATURES))
    options = parser.parse_args()
    if unknown := set(",".join(options.extras).split(",")) - set(FEATURES):
        parser.error(f"no extra is called {min(unknown)!r}; there are: {', '.join(FEATURES)}")
    num_failed = 0
    with tempfile.TemporaryDirectory() as scratch:
        core = Path(scratch, "core")
        install_core(core, has_uv=options.uv)
        for group in options.extras:
            try:
                try_extras(group.split(","), core, has_uv=options.uv)
                print(f"{group}: ok", flush=True)
            except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
                num_failed += 1
                print(f"{group}: FAILED\n{error}\n{error.stdout}{error.stderr}", flush=True)
    return num_failed


if __name__ == "__main__":
    try:
        sys.exit(main())
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error}\n{error.stderr}")
