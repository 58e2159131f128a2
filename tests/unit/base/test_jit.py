"""The cache of compiled functions: where it is, and how to do without."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from harness.marks import needs_unix

from psgdsim.base.xla.jit import compile_cache_root

SHOW = """
import jax
from psgdsim.base.xla.jit import use_cache_on_disk
use_cache_on_disk()
print(jax.config.jax_compilation_cache_dir)
"""
CHOICES = ("PSGDSIM_CACHE_DIR", "JAX_COMPILATION_CACHE_DIR", "XDG_CACHE_HOME", "HOME")


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"PSGDSIM_CACHE_DIR": "/mine", "XDG_CACHE_HOME": "/user"}, "/mine"),
        ({"PSGDSIM_CACHE_DIR": "mine"}, "{}/mine"),
        ({"PSGDSIM_CACHE_DIR": "", "HOME": "/me"}, "None"),
        ({"XDG_CACHE_HOME": "/user", "HOME": "/me"}, "/user/psgdsim"),
        ({"XDG_CACHE_HOME": "relative", "HOME": "/me"}, "/me/.cache/psgdsim"),
        ({"XDG_CACHE_HOME": "", "HOME": "/me"}, "/me/.cache/psgdsim"),
        ({"XDG_CACHE_HOME": "relative", "HOME": "relative"}, "None"),
    ],
)
@needs_unix("its paths")
def test_the_cache_is_where_the_user_says(settings, expected, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in CHOICES:
        monkeypatch.delenv(name, raising=False)
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    assert str(compile_cache_root()) == expected.format(tmp_path)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"PSGDSIM_CACHE_DIR": "{}/mine"}, "{}/mine/jaxlib-"),
        ({"PSGDSIM_CACHE_DIR": "{}/file"}, "None"),
        ({"JAX_COMPILATION_CACHE_DIR": "{}/jax", "PSGDSIM_CACHE_DIR": "{}/mine"}, "{}/jax"),
    ],
)
def test_jax_uses_the_psgdsim_cache_unless_it_has_its_own(settings, expected, tmp_path):
    (tmp_path / "file").touch()
    kept = {name: value for name, value in os.environ.items() if name not in CHOICES}
    chosen = {name: value.format(tmp_path) for name, value in settings.items()}
    shown = subprocess.run(
        [sys.executable, "-c", SHOW], env={**kept, **chosen}, capture_output=True, text=True, check=True
    ).stdout
    assert shown.startswith(expected.format(tmp_path))
