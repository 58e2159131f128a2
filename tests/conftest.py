"""What all tests share: a tiny scenario, reproducible hypothesis, quick compiling, and processes that are forked."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import small_scenario, star
from gate.durations import without_group
from harness import compiler_flags, forked_python
from hypothesis import HealthCheck, settings

from psgdsim.base.output.wording import cli_wording
from psgdsim.base.system import event_loop
from psgdsim.base.system.platforms import IS_WINDOWS
from psgdsim.base.xla.jit import use_cache_on_disk
from psgdsim.scenario.parts.families import FAMILIES

assert "jax" not in sys.modules, "jax reads its flags when it is imported"
compiler_flags.compile_quickly()
pytest_plugins = ["gate.combinations", "gate.plugin"]

# The same examples in every run, and no wall clock: a failure can be repeated, and a slow machine is no failure.
settings.register_profile(
    "psgdsim", derandomize=True, deadline=None, database=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("psgdsim")

# Newer versions of Hypothesis also draw the constants in the source of all modules that are imported by then, so the
# examples would depend on the tests that ran before. No setting turns that off; its pool of them stays empty this way.
_providers: Any = sys.modules.get("hypothesis.internal.conjecture.providers")
if hasattr(_providers, "_local_constants"):
    _providers._get_local_constants = lambda: _providers._local_constants

if IS_WINDOWS:  # `asyncio.run` in a test gets the loop of real mode
    asyncio.new_event_loop = asyncio.events.new_event_loop = event_loop.new_loop


@pytest.fixture
def tiny() -> dict[str, Any]:
    """A scenario of three ranks and four steps, for the test to change as it likes."""
    return small_scenario(
        "tiny",
        seed=1,
        batch_size=8,
        model={"kind": "mlp", "hidden": [8], "activation": "tanh"},
        strategy={"kind": "all_reduce", "algorithm": "ring"},
        topology=star("100 Mbit/s", "200 us", multicast="native"),
        compute={"kind": "shifted_exponential", "shift": "2 ms", "mean": "1 ms"},
    )


@pytest.fixture
def command_line() -> Iterator[None]:
    """Messages name flags, as they do for the command."""
    with cli_wording():
        yield


@pytest.fixture(scope="session")
def template() -> Iterator[None]:
    """Let all real runs fork their processes from one template, which imports jax once for all of them."""
    from psgdsim.real.launchers import launch

    with launch.kept_template():
        yield


@pytest.fixture(scope="session")
def bin_folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The `bin` of an environment, with a `python` and a `psgdsim` that need no time for imports."""
    if IS_WINDOWS:
        pytest.skip("needs Unix: shell scripts")
    with forked_python.programs(tmp_path_factory.mktemp("bin")) as folder:
        yield folder


@pytest.fixture(autouse=True)
def _start_from_the_template(request: pytest.FixtureRequest) -> None:
    if request.node.get_closest_marker("real") is not None:
        request.getfixturevalue("template")


@pytest.fixture(autouse=True)
def _forget_lookalikes() -> Iterator[None]:
    """Remove the parts that a test has registered and that pass for built-in ones, lest later tests count them."""
    before = {(family.name, part.name) for family in FAMILIES.values() for part in family}
    yield
    for family in FAMILIES.values():
        for part in family:
            if (family.name, part.name) not in before and part.module.startswith("psgdsim."):
                del family._parts[part.name]


@pytest.fixture(autouse=True)
def _close_figures() -> Iterator[None]:
    """Close what a test has drawn: pyplot warns in whichever test opens one figure too many, and that is an error."""
    yield
    if (pyplot := sys.modules.get("matplotlib.pyplot")) is not None:
        pyplot.close("all")


def pytest_configure() -> None:
    """Keep what is compiled, as psgdsim does: the next run would spend most of its time on compiling the same."""
    use_cache_on_disk()
    gc.set_threshold(50_000, 20, 20)


def pytest_collection_finish() -> None:
    """Exempt all modules and tests from garbage collection, which would scan them again and again."""
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a test that is marked `default_flags` in a new process, because jax has read its flags in this one."""
    if pyfuncitem.get_closest_marker("default_flags") is None or compiler_flags.are_default():
        return None
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", without_group(pyfuncitem.nodeid)]
    options = {"cwd": pyfuncitem.config.rootpath, "env": compiler_flags.users_environment(), "text": True}
    ended = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False, **options)
    assert ended.returncode == 0, ended.stdout
    assert "1 passed" in ended.stdout, ended.stdout
    return True
