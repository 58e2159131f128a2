"""Child processes find the parent's modules and keep their replies apart from what they print."""

from __future__ import annotations

import os
import subprocess

from psgdsim.base.system.processes import start_module

CHILD = """
import os, sys
from psgdsim.base.system.streams import reserve_stdout
from psgdsim.base.system.processes import PARENT_VARIABLE
pipe = reserve_stdout()
print("noise")
os.write(1, b"more noise")
print(ascii(sys.stdin.buffer.read()), sys.argv[1], os.environ["GIVEN"], os.environ[PARENT_VARIABLE], "µ", file=pipe)
"""


def test_a_child_gets_the_search_path_and_replies_without_noise(tmp_path, monkeypatch):
    (tmp_path / "only_here.py").write_text(CHILD, encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    with start_module("only_here", 7, variables={"GIVEN": "yes"}, stderr=subprocess.PIPE) as child:
        reply, printed = child.communicate("µ", timeout=60)
    assert reply == f"b'\\xc2\\xb5' 7 yes {os.getpid()} µ\n"
    assert printed == "noise\nmore noise"
