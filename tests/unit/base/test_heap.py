"""The settings of malloc."""

import platform
import subprocess
import sys

from builders.scenarios import small_scenario

CODE = """
import ctypes, psgdsim
psgdsim.run({scenario!r}, out={out!r}, quiet=True)
if {has_glibc}:
    ctypes.CDLL(None).malloc_stats()
"""


def test_the_threads_of_a_simulation_share_the_heap_that_keeps_large_blocks(tmp_path):
    has_glibc = platform.libc_ver()[0] == "glibc"
    code = CODE.format(scenario=small_scenario(max_steps=1), out=str(tmp_path / "run"), has_glibc=has_glibc)
    ended = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert ended.stderr.count("Arena ") == has_glibc
