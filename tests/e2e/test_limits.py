"""Input beyond a limit, or a failed allocation, ends a command with one error, under a cap on memory and time."""

from __future__ import annotations

import json
import runpy
import shlex
import signal
import subprocess
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from builders.scenarios import small_scenario, star
from harness.marks import needs_linux

pytestmark = needs_linux("a limit on the address space")

CAPPED = """
import resource, sys, psutil, psgdsim
from psgdsim.cli.app import main
from psgdsim.errors import PsgdsimError

cap = psutil.Process().memory_info().vms + {nbytes}
resource.setrlimit(resource.RLIMIT_AS, (cap, cap))
resource.setrlimit(resource.RLIMIT_CPU, (30, 30))
try:
{code}
except PsgdsimError as error:
    print(error, file=sys.stderr)
    sys.exit(error.exit_code)
"""
JAX_NBYTES = 3 * 10**9
"""The cap for a process that computes; jax's threads need much address space."""

READER_NBYTES = 10**9
KEYS = "seed", "world_size", "batch_size", "max_steps", "strategy.accumulation", "optimizer.clip_norm"
GRID = dict.fromkeys(KEYS, "1..30")
TOO_MANY_RUNS = "expected at most 100,000 runs"

Capped = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture
def capped(bin_folder: Path, tmp_path: Path) -> Capped:
    """A function that runs a command, or else Python code, beside `s.yaml`, which has some changed keys."""

    def run(code: str, nbytes: int = JAX_NBYTES, **changes: object) -> subprocess.CompletedProcess[str]:
        (tmp_path / "s.yaml").write_text(json.dumps(small_scenario() | changes))
        if code.startswith("psgdsim "):
            code = f"main({shlex.split(code)[1:]})"
        command = [bin_folder / "python", "-c", CAPPED.format(nbytes=nbytes, code=textwrap.indent(code, "    "))]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)

    return run


def assert_error(ended: subprocess.CompletedProcess[str], text: str, exit_code: int = 2) -> None:
    assert "Traceback" not in ended.stderr
    assert text in " ".join(ended.stderr.split())
    assert ended.returncode == exit_code


class Sparse(NamedTuple):
    """A file of `nbytes` that has only zeros after `head`, and takes no room on the disk."""

    nbytes: int
    head: str = ""


class TooMuch(NamedTuple):
    """An input just beyond a limit; `{}` in the expected `text` stands for the limit, with or without commas."""

    code: str
    text: str
    keys: dict[str, Any] = {}  # noqa: RUF012
    files: dict[str, str | Sparse] = {}  # noqa: RUF012
    nbytes: int = READER_NBYTES
    exit_code: int = 2


def run_with(text: str, files: dict[str, str | Sparse] | None = None, **keys: object) -> TooMuch:
    return TooMuch("psgdsim run s.yaml --out run", text, keys, files or {})


def computed_with(text: str, **keys: object) -> TooMuch:
    """Like `run_with`, for a limit on shapes that only jax knows."""
    return run_with(text, **keys)._replace(nbytes=JAX_NBYTES)


def scenario_file(text: str, content: str | Sparse) -> TooMuch:
    return TooMuch("psgdsim check x.yaml", text, files={"x.yaml": content})


def hosts_file(text: str, content: str) -> TooMuch:
    return TooMuch("psgdsim run s.yaml --mode real --hosts hosts", text, files={"hosts": content})


def data_file(text: str, name: str, content: str | Sparse, kind: str = "table", **keys: object) -> TooMuch:
    return run_with(text, {name: content}, data={"kind": kind, "path": name, **keys})


def network_file(text: str, name: str, content: str | Sparse) -> TooMuch:
    return run_with(text, {name: content}, topology=LINK | {"kind": "custom", "file": name})


def link_trace(text: str, content: str | Sparse) -> TooMuch:
    return run_with(text, {"t.csv": content}, changes=[{"kind": "bandwidth_trace", "path": "t.csv"}])


def compute_trace(text: str, content: str | Sparse) -> TooMuch:
    return run_with(text, {"t.csv": content}, compute={"kind": "trace_file", "path": "t.csv", "time": "1 ms"})


def measured_steps(text: str, content: str | Sparse) -> TooMuch:
    return TooMuch("psgdsim calibrate s.yaml --from t.csv", text, files={"t.csv": content}, exit_code=1)


def payload(text: str, value: str, tag: str = "t") -> TooMuch:
    return TooMuch(f"import numpy\nfrom psgdsim.core import wire\nwire.pack({value}, tag={tag!r})", text, exit_code=1)


def aliases(first: str) -> str:
    levels = (f"a{i + 1}: &a{i + 1} [{', '.join([f'*a{i}'] * 10)}]\n" for i in range(9))
    return f"a0: &a0 {first}\n{''.join(levels)}"


LINK = star("1 Gbit/s", "1 ms")
BYTES, ROWS = "expected at most {} bytes", "expected at most {} rows"
TURNS = [{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}]
KEEPING_METRIC = """
from psgdsim.metrics import Metric, register_metric

@register_metric("keeps")
def keeps() -> Metric:
    "Score all outputs at once."
    return Metric(lambda outputs, targets: 0.0)
"""

BEYOND: dict[str, Callable[[int], TooMuch]] = {
    "scenario.yaml.reader.MAX_NBYTES": lambda n: scenario_file("at most {} bytes", Sparse(n * 10_000)),
    "scenario.yaml.reader.MAX_NODES": lambda _: scenario_file("at most {} values; anchors", aliases("[0, 0, 0]")),
    "scenario.yaml.reader.MAX_EXPANDED_LENGTH": lambda _: scenario_file("{} characters; anchors", aliases("x" * 9999)),
    "scenario.yaml.reader.MAX_DEPTH": lambda _: scenario_file("at most {} levels", "a: " + "[" * 10**5),
    "scenario.yaml.scalars.MAX_NUMBER_DIGITS": lambda n: scenario_file("{} characters", "seed: " + "1" * (n + 1)),
    "scenario.load.MAX_INCLUDED": lambda _: scenario_file("at most {} files", "include: x.yaml"),
    "scenario.yaml.writer.MAX_RANGE_LENGTH": lambda _: TooMuch(
        "psgdsim.run({'sweep': {'grid': {'seed': range(10**12)}}})", "expected a range of at most {}"
    ),
    "scenario.fields.MAX_WORLD_SIZE": lambda n: run_with("world_size: expected at most {}", world_size=n + 1),
    "scenario.fields.MAX_EVENTS": lambda n: run_with(
        "at most {}", faults=[{"kind": "crash", "at_step": 1, "rank": 0}] * (n + 1)
    ),
    "scenario.parts.limits.MAX_INTEGER": lambda n: run_with(
        "period: expected at most {}", strategy={"kind": "local_sgd", "period": n + 1}
    ),
    "strategies.coded.placement.MAX_BLOCKS": lambda _: run_with(
        "more than {} blocks", world_size=100, strategy={"kind": "coded_shuffle", "redundancy": 50}
    ),
    "data.blocks.assignment.MAX_BLOCKS": lambda _: run_with(
        "more than {} blocks",
        world_size=100,
        strategy={"kind": "all_reduce", "redundancy": 50, "assignment": "subsets"},
    ),
    "data.blocks.assignment.MAX_HOLDINGS": lambda _: run_with(
        "a product of at most {}", world_size=50_000, strategy={"kind": "all_reduce", "redundancy": 25_000}
    ),
    "strategies.coded.schemes.MAX_COEFFICIENTS": lambda _: run_with(
        "redundancy of at most {}",
        world_size=2000,
        strategy={"kind": "coded_shuffle", "code": "linear", "redundancy": 10},
    ),
    "strategies.local.demo.MAX_ARRAY_SIZE": lambda n: computed_with(
        "arrays of at most {} values",
        model={"kind": "sized", "parameters": n + 1, "layers": 1},
        data={"kind": "none"},
        strategy={"kind": "demo"},
    ),
    "core.evaluation.MAX_KEPT_OUTPUTS": lambda n: computed_with(
        "outputs; expected at most {}",
        plugins=["keeping"],
        data={"kind": "synthetic_classification", "num_classes": 1000, "num_test_samples": n // 1000 + 1},
        evaluate={"metrics": ["keeps"]},
    )._replace(files={"keeping.py": KEEPING_METRIC}),
    "scenario.sweep.MAX_SETTINGS": lambda n: TooMuch(f"psgdsim sweep s.yaml --set seed=0..{n}", "at most {} runs"),
    "scenario.sweep.MAX_NBYTES": lambda n: TooMuch(
        "psgdsim sweep s.yaml", BYTES, {"sweep": {"settings": "t.csv"}}, {"t.csv": Sparse(100 * n)}
    ),
    "planning.axis.MAX_AXIS_VALUES": lambda n: TooMuch(
        f"psgdsim plan s.yaml --over world_size=1,2..{n + 1}", "at most {} values"
    ),
    "planning.estimates.models.MAX_PARAMETERS": lambda n: TooMuch(f"psgdsim estimate {n + 1}", "to 10T parameters"),
    "planning.estimates.models.MAX_RANK": lambda n: TooMuch(f"psgdsim estimate 7B --lora {n + 1}", "at most {}"),
    "models.pytorch.hugging_face.outline.MAX_NBYTES": lambda n: TooMuch(
        "psgdsim estimate config.json", BYTES, files={"config.json": Sparse(100 * n)}
    ),
    "planning.estimates.arguments.MAX_PERIOD": lambda n: TooMuch(f"psgdsim estimate 7B --period {n + 1}", "at most {}"),
    "report.fidelity.job.steps.MAX_NBYTES": lambda n: measured_steps(BYTES, Sparse(1000 * n)),
    "report.fidelity.job.steps.MAX_ROWS": lambda n: measured_steps(ROWS, "workers,step_s\n" + "1,1\n" * (n + 1)),
    "cli.codecs.bench.MAX_DIM": lambda n: TooMuch(f"psgdsim codecs bench --dim {n + 1}", "--dim: expected at most {}"),
    "topologies.wiring.MAX_HOSTS": lambda _: run_with(
        "at most {} hosts", topology=LINK | {"kind": "torus", "dims": [10_000] * 3}
    ),
    "topologies.direct.MAX_MESH_HOSTS": lambda n: run_with(
        "room for {}", world_size=n + 1, topology=LINK | {"kind": "full_mesh"}
    ),
    "topologies.wan.MAX_SITES": lambda n: run_with(
        "sites: expected at most {}",
        topology=LINK | {"kind": "wan", "sites": n + 1, "hosts_per_site": 1, "per_site": False},
    ),
    "scenario.disturbances.changes.MAX_LOSSY_HOSTS": lambda n: run_with(
        "at most {} hosts", world_size=n + 1, topology=LINK, changes=[{"kind": "loss", "probability": 0.01}]
    ),
    "topologies.network_file.MAX_NBYTES": lambda n: network_file(BYTES, "n.graphml", Sparse(1000 * n)),
    "topologies.names.MAX_NAME_LENGTH": lambda n: network_file("1 to {} printable", "n.edgelist", "a " + "b" * (n + 1)),
    "topologies.graphml_outline.MAX_DEPTH": lambda _: network_file("{} levels", "n.graphml", "<graphml>" + "<a>" * 999),
    "scenario.disturbances.link_rows.MAX_NBYTES": lambda n: link_trace(BYTES, Sparse(n + 1)),
    "scenario.disturbances.link_rows.MAX_ROWS": lambda n: link_trace(
        ROWS, "time,link,bandwidth\n" + "0 s,*,1G\n" * (n + 1)
    ),
    "core.compute_times.replay.MAX_NBYTES": lambda n: compute_trace(BYTES, Sparse(n + 1)),
    "core.compute_times.replay.MAX_ROWS": lambda n: compute_trace(ROWS, "t,worker,factor\n" + "0 s,0,1\n" * (n + 1)),
    "data.synthetic.MAX_SAMPLES": lambda n: run_with(
        "num_samples: expected at most {}", data={"kind": "synthetic_linear", "num_samples": n + 1}
    ),
    "data.synthetic.MAX_VALUES": lambda n: run_with(
        "at most {} numbers", data={"kind": "synthetic_classification", "num_features": n // 1000 + 1}
    ),
    "base.tables.lines.MAX_LINE": lambda n: data_file("a line of {} characters", "d.csv", Sparse(2 * n, "x,y\n1,2\n")),
    "base.tables.dialect.MAX_COLUMNS": lambda n: data_file("at most {} cells", "d.csv", ("1," * n + "1\n") * 2),
    "data.tabular.reading.MAX_CATEGORIES": lambda n: data_file(
        "at most {}", "d.csv", "x,y\n" + "".join(f"word{i},{i % 2}\n" for i in range(n + 1)) * 4, target="y"
    ),
    "base.tables.json_tables.MAX_DOCUMENT": lambda n: data_file("at most {} char", "d.json", Sparse(n + 1, "{\n")),
    "base.tables.libsvm.MAX_FEATURES": lambda n: data_file("at most {} features", "d.libsvm", f"1 1:1 {n + 1}:1\n" * 9),
    "base.tables.libsvm.MAX_CELLS": lambda n: data_file("{} cells", "d.libsvm", "1 1:1 100000:1\n" * (n // 99_000)),
    "data.vision.images.MAX_NBYTES": lambda n: TooMuch(
        "psgdsim check s.yaml", BYTES, {"data": {"kind": "images", "path": "."}}, {"images-idx3-ubyte": Sparse(n + 1)}
    ),
    "data.language.chat_tokens.MAX_MESSAGES": lambda n: data_file(
        "at most {} messages", "d.jsonl", f"{json.dumps({'messages': TURNS * n})}\n" * 9, "chat", length=2**16
    ),
    "scenario.cluster.hosts.MAX_HOSTS": lambda n: hosts_file("at most {} hosts", f"a[1-{n}]\nb\n"),
    "scenario.cluster.hosts.MAX_NAME_LENGTH": lambda n: hosts_file("at most {} characters", "n" * 99 * n + "[1-99999]"),
    "runs.emulation.limits.MAX_KERNEL_RANKS": lambda n: TooMuch(
        "psgdsim run s.yaml --mode real --emulate kernel", "at most {} ranks", {"world_size": n + 1, "topology": LINK}
    ),
    "core.wire.layout.MAX_TAG_BYTES": lambda n: payload("at most {} UTF-8 bytes", "0", "t" * (n + 1)),
    "core.wire.layout.MAX_TEXT_BYTES": lambda n: payload("at most {} bytes", f"'t' * {n + 1}"),
    "core.wire.layout.MAX_SPEC_BYTES": lambda n: payload("at most {} fit", f"['t' * 256] * {n // 256}"),
    "core.wire.layout.MAX_DEPTH": lambda n: payload("at most {} levels", "[" * (n + 1) + "]" * (n + 1)),
    "core.wire.layout.MAX_DIMENSIONS": lambda n: payload("{} dimensions", f"numpy.zeros([1] * {n + 1})"),
}
"""For each constant of the page of limits, a function from its value to an input beyond it."""

WITH_CONNECTIONS = {
    "real.coordinator.run.MIN_MESSAGE_NBYTES": "test_a_bad_head_is_refused_before_anything_is_allocated",
    "real.control.envelope.MAX_MESSAGE_NBYTES": "test_lengths_out_of_bounds_are_refused",
    "real.net.handshake.CLAIM_NBYTES": "test_silent_and_babbling_sockets_do_not_keep_others_out",
    "real.net.tls.MAX_HANDSHAKE_NBYTES": "test_tls_handshake_size_is_limited",
    "real.net.tcp.HANDSHAKE_TIMEOUT": "test_a_silent_socket_is_dropped",
    "real.net.tcp.MAX_PENDING": "test_more_than_may_be_pending_get_in_at_their_first_attempt",
}
"""The limits that need a peer, and their tests in `tests/unit/real`."""

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def page() -> dict[str, Any]:
    """The names in the module that writes the page of limits."""
    return runpy.run_path(str(ROOT / "docs" / "limits_reference.py"))


def test_every_limit_on_the_page_has_a_case(page: dict[str, Any]) -> None:
    listed = [constant for section in page["LIMITS"].values() for constant in section.values()]
    assert sorted(listed) == sorted(BEYOND | WITH_CONNECTIONS)
    unit_tests = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests/unit/real").glob("*.py"))
    assert [name for name in WITH_CONNECTIONS.values() if f"def {name}(" not in unit_tests] == []


@pytest.mark.parametrize("constant", BEYOND)
def test_an_input_beyond_a_limit(capped: Capped, page: dict[str, Any], tmp_path: Path, constant: str) -> None:
    limit = page["limit_value"](constant)
    case = BEYOND[constant](limit)
    for name, content in case.files.items():
        with (tmp_path / name).open("w") as file:
            file.write(content.head if isinstance(content, Sparse) else content)
            if isinstance(content, Sparse):
                file.truncate(content.nbytes)
    ended = capped(case.code, case.nbytes, **case.keys)
    for name in case.files:
        (tmp_path / name).unlink()  # pytest keeps its folders
    ended.stderr = ended.stderr.replace(f"{limit:,}", str(limit))
    assert_error(ended, case.text.format(limit), case.exit_code)
    assert len(ended.stderr) < 1000
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize("command", ["check", "sweep", "plan"])
@pytest.mark.parametrize(
    "sweep",
    [
        {"grid": GRID},
        {"grid": {"seed": ",".join(["1..99999"] * 10_000)}},
        {"grid": {f"key{i}": "1..99999" for i in range(1000)}},
        {"grid": {"seed": "1..1000"}, "settings": [{"max_steps": steps} for steps in range(1, 200)]},
    ],
    ids=["grid", "ranges", "axes", "settings"],
)
def test_a_section_with_too_many_runs(capped: Capped, command: str, sweep: dict[str, object]) -> None:
    assert_error(capped(f"psgdsim {command} s.yaml", sweep=sweep), TOO_MANY_RUNS)


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("psgdsim sweep s.yaml --set seed=1..1000000000000", "got 1,000,000,000,000"),
        ("psgdsim sweep s.yaml --set max_steps=1..1000 --seeds 1000", "1,000 of settings, 1,000 of seeds"),
        ("psgdsim plan s.yaml --seeds 1000000000", TOO_MANY_RUNS),
        (f"psgdsim.sweep('s.yaml', {GRID})", "got 729,000,000"),
        ("psgdsim.sweep('s.yaml', {'seed': range(10**30)})", "got about 10^30"),
        ("import itertools; psgdsim.sweep('s.yaml', {'seed': itertools.count()})", "expected at most 100,000 values"),
        ("psgdsim estimate 7B --gpus 1000000000", "expected at most 100,000"),
        ("psgdsim check s.yaml --set real.port=1..1000000000", "expected a port or a range"),
    ],
)
def test_an_argument_that_expands_too_far(capped: Capped, code: str, text: str) -> None:
    assert_error(capped(code), text)


@pytest.mark.parametrize(
    ("lines", "text"),
    [
        ("".join(f"rack{i}-[1-99999]\n" for i in range(2000)), "its ranges add up to 199998000"),
        ("".join(f"rack{i}-[1-99999] user=me\n" for i in range(2000)), "its ranges add up to 199998000"),
        ("node[1-99999]-[1-99999]-[1-99999]", "expected at most 100000 hosts"),
        ("node[1-1000000000000]", "expected rising ranges of at most 100000 hosts"),
    ],
    ids=["lines", "users", "nested", "range"],
)
def test_a_hosts_file_that_expands_too_far(capped: Capped, tmp_path: Path, lines: str, text: str) -> None:
    (tmp_path / "hosts").write_text(lines)
    assert_error(capped("psgdsim run s.yaml --mode real --hosts hosts"), text)


MANY = {"world_size": 1000, "batch_size": 1, "model": {"kind": "mlp", "hidden": [4096, 4096]}}  # 68 GB of models


def test_workers_beyond_the_limit_on_memory_are_refused(capped: Capped, tmp_path: Path) -> None:
    ended = capped("psgdsim run s.yaml --out run", **MANY, strategy={"kind": "local_sgd"})
    assert_error(ended, "would hold at least 137 GB, which does not fit into this")
    assert not (tmp_path / "run").exists()


UNFORESEEN = """
from psgdsim.sim import run
run.check_engine_memory = lambda *_: None
psgdsim.run("s.yaml")
"""


@pytest.mark.parametrize("kind", ["local_sgd", "asgd"])
def test_an_allocation_that_fails_ends_the_run(capped: Capped, kind: str) -> None:
    data = {"kind": "synthetic_classification", "num_samples": 300_000, "num_features": 2}
    keys = {"model": {"kind": "mlp", "hidden": [50_000]}, "data": data, "batch_size": 100_000}  # 20 GB of activations
    ended = capped("psgdsim run s.yaml", **keys, strategy={"kind": kind})
    assert_error(ended, "the run has run out of memory", exit_code=1)


def test_memory_that_fills_gradually_ends_the_process(capped: Capped) -> None:
    ended = capped(UNFORESEEN, **MANY, strategy={"kind": "local_sgd"})
    # The message varies: XLA aborts if one of its own small allocations or threads is the first to fail.
    assert ended.returncode not in (0, -signal.SIGXCPU, -signal.SIGKILL)
    assert "Traceback" not in ended.stderr
