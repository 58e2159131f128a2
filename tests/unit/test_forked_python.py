"""The `python` that the examples of the manual run in behaves like a new interpreter."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

from psgdsim.base.system import signals

PROGRAMS = {
    "streams and arguments": "import sys; print(input(), sys.argv, __name__); sys.exit('bad')",
    "folder and environment": "import os, here; print(os.getcwd(), os.environ['GIVEN'], 'HOME' in os.environ)",
    "flags and search path": "import sys; print(sys.flags, sys.path[0])",
    "exit handlers": "import atexit; atexit.register(print, 'last'); raise SystemExit(7)",
    "a missing import": "import psgdsim; print(hasattr(psgdsim, 'cli'))",
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_fork_does_what_an_interpreter_does(name, bin_folder, tmp_path):
    (tmp_path / "here.py").touch()
    environment = {key: value for key, value in os.environ.items() if key != "HOME"} | {"GIVEN": "so"}
    options = {"cwd": tmp_path, "env": environment, "input": "read", "text": True, "capture_output": True}
    forked, new = (
        subprocess.run([python, "-c", PROGRAMS[name], "more"], check=False, timeout=60, **options)
        for python in (bin_folder / "python", sys.executable)
    )
    assert (forked.returncode, forked.stdout, forked.stderr) == (new.returncode, new.stdout, new.stderr)


@pytest.mark.parametrize("signum", [signal.SIGTERM, signals.KILL])
def test_a_fork_ends_with_its_caller(signum, bin_folder):
    command = [bin_folder / "python", "-c", "import time; print(flush=True); time.sleep(200)"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as caller:
        caller.stdout.readline()
        caller.send_signal(signum)
        assert caller.communicate(timeout=60)[0] == b""  # the pipe closes only when the fork has ended


def test_flags_that_jax_reads_at_import_get_a_new_interpreter(bin_folder):
    command = [bin_folder / "python", "-c", "import sys; print('jax' in sys.modules)"]
    assert subprocess.check_output(command, env={**os.environ, "JAX_ENABLE_X64": "1"}, timeout=60) == b"False\n"
