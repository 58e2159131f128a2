"""The files of compiled programs: damaged ones are made anew, and those not used for long make room."""

from __future__ import annotations

import os
import subprocess
import sys
import zlib
from itertools import cycle

from harness.marks import needs_unix

from psgdsim.base.xla.compile_cache import evict_oldest, remove_damaged

RUN = """
import jax
from psgdsim.base.xla.jit import use_cache_on_disk
use_cache_on_disk()
print(*(jax.jit(lambda x: factor * x + 1)(2.0) for factor in (3, 4, 5)))
"""
DAMAGES = (lambda content: content[: len(content) // 2], lambda content: b"", lambda content: bytes(len(content)))


def run_with(folder):
    """Return what a program that compiles with the cache in a folder complains of."""
    env = {name: value for name, value in os.environ.items() if name != "JAX_COMPILATION_CACHE_DIR"}
    env |= {"PSGDSIM_CACHE_DIR": str(folder)}
    done = subprocess.run(
        [sys.executable, "-W", "error::UserWarning", "-c", RUN], env=env, capture_output=True, text=True, check=True
    )
    assert done.stdout == "7.0 9.0 11.0\n"
    return done.stderr


def test_damaged_files_are_replaced_without_a_word(tmp_path):
    run_with(tmp_path)
    (folder,) = tmp_path.glob("jaxlib-*")
    assert os.name != "posix" or folder.stat().st_mode & 0o077 == 0
    files = sorted(folder.glob("*-cache"))
    damaged = {path: damage(path.read_bytes()) for path, damage in zip(files, cycle(DAMAGES), strict=False)}
    assert len(damaged) >= len(DAMAGES)
    for path, content in damaged.items():
        path.write_bytes(content)
    assert run_with(tmp_path) == ""
    assert all(path.read_bytes() != content for path, content in damaged.items())


def test_intact_and_unknown_entries_stay_and_old_ones_are_not_read_again(tmp_path):
    intact = zlib.compress(b"program")
    for name, content in {"intact": intact, "unknown": b"another format", "truncated": intact[:-1]}.items():
        (tmp_path / f"{name}-cache").write_bytes(content)
    remove_damaged(tmp_path)
    (tmp_path / "old-cache").touch()
    os.utime(tmp_path / "old-cache", (1, 1))
    remove_damaged(tmp_path)
    assert sorted(path.name for path in tmp_path.glob("*-cache")) == ["intact-cache", "old-cache", "unknown-cache"]


@needs_unix("times of access")
def test_programs_that_were_not_used_for_the_longest_time_make_room(tmp_path):
    folder = tmp_path / "jaxlib-1-x"
    folder.mkdir()
    data = tmp_path / "data-cache"
    data.write_bytes(bytes(1000))
    for number in range(8):
        path = folder / f"{number}-cache"
        path.write_bytes(bytes(100))
        os.utime(path, (100 if number == 0 else 0, number))  # when it was read, and written
    evict_oldest(tmp_path, limit=800)
    assert len(list(folder.iterdir())) == 8
    evict_oldest(tmp_path, limit=799)
    assert sorted(path.name for path in folder.iterdir()) == ["0-cache", "4-cache", "5-cache", "6-cache", "7-cache"]
    assert data.exists()
