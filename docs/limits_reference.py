"""The page of limits. Each number is the constant that the code enforces, so the two cannot drift apart."""

from __future__ import annotations

from importlib import import_module

from psgdsim.base.system.signals import GRACE_SECONDS, REPEAT_SECONDS
from psgdsim.base.units import SIZE
from psgdsim.real.coordinator.run import MODELS_PER_MESSAGE
from psgdsim.scenario.building.memory import USUAL_PEAK_FACTOR

HEAD = """# Limits

Input beyond a limit is refused with a message. Ranges and grids are counted before they are expanded.
The bounds of single parameters, such as `k` of a fat tree, are checked in the same way; the message states them."""

LIMITS = {
    "Scenarios": {
        "size of a scenario or hosts file": "scenario.yaml.reader.MAX_NBYTES",
        "values in it, with aliases expanded": "scenario.yaml.reader.MAX_NODES",
        "characters in it, with aliases expanded": "scenario.yaml.reader.MAX_EXPANDED_LENGTH",
        "levels of nesting": "scenario.yaml.reader.MAX_DEPTH",
        "characters in a number": "scenario.yaml.scalars.MAX_NUMBER_DIGITS",
        "included files": "scenario.load.MAX_INCLUDED",
        "numbers in a Python `range`": "scenario.yaml.writer.MAX_RANGE_LENGTH",
        "`world_size`": "scenario.fields.MAX_WORLD_SIZE",
        "entries of `faults`, and of `changes`": "scenario.fields.MAX_EVENTS",
        "a part's whole-number parameter without a bound of its own": "scenario.parts.limits.MAX_INTEGER",
        "blocks of `coded_shuffle`": "strategies.coded.placement.MAX_BLOCKS",
        "blocks of any other assignment": "data.blocks.assignment.MAX_BLOCKS",
        "blocks times redundancy": "data.blocks.assignment.MAX_HOLDINGS",
        "workers times blocks times redundancy of the code `linear`": "strategies.coded.schemes.MAX_COEFFICIENTS",
        "values in one array of the model, with `demo`": "strategies.local.demo.MAX_ARRAY_SIZE",
        "outputs that a metric without `per_sample` keeps": "core.evaluation.MAX_KEPT_OUTPUTS",
    },
    "Sweeps, plans and estimates": {
        "runs of a sweep: settings times grid times seeds": "scenario.sweep.MAX_SETTINGS",
        "size of a table of settings": "scenario.sweep.MAX_NBYTES",
        "values of `--over`": "planning.axis.MAX_AXIS_VALUES",
        "parameters of an estimate's model": "planning.estimates.models.MAX_PARAMETERS",
        "`--lora` of an estimate": "planning.estimates.models.MAX_RANK",
        "size of a model's `config.json`": "models.pytorch.hugging_face.outline.MAX_NBYTES",
        "`--period` of an estimate": "planning.estimates.arguments.MAX_PERIOD",
        "size of a table of measured steps": "report.fidelity.job.steps.MAX_NBYTES",
        "rows of a table of measured steps": "report.fidelity.job.steps.MAX_ROWS",
        "`--dim` of `codecs bench`": "cli.codecs.bench.MAX_DIM",
    },
    "Simulated networks and traces": {
        "hosts of a topology": "topologies.wiring.MAX_HOSTS",
        "hosts of `full_mesh`": "topologies.direct.MAX_MESH_HOSTS",
        "sites of `wan`, without `per_site`": "topologies.wan.MAX_SITES",
        "hosts of a network with the change `loss`": "scenario.disturbances.changes.MAX_LOSSY_HOSTS",
        "size of a network's file": "topologies.network_file.MAX_NBYTES",
        "characters in the name of a host or switch": "topologies.names.MAX_NAME_LENGTH",
        "levels of nesting in GraphML": "topologies.graphml_outline.MAX_DEPTH",
        "size of a trace of bandwidths, latencies or availability": "scenario.disturbances.link_rows.MAX_NBYTES",
        "rows of such a trace": "scenario.disturbances.link_rows.MAX_ROWS",
        "size of a trace of compute times": "core.compute_times.replay.MAX_NBYTES",
        "rows of a trace of compute times": "core.compute_times.replay.MAX_ROWS",
    },
    "Data": {
        "samples of synthetic data": "data.synthetic.MAX_SAMPLES",
        "numbers in synthetic data": "data.synthetic.MAX_VALUES",
        "characters in a line of a table": "base.tables.lines.MAX_LINE",
        "columns of a table": "base.tables.dialect.MAX_COLUMNS",
        "distinct texts in a column of features": "data.tabular.reading.MAX_CATEGORIES",
        "characters in a JSON document; JSON lines have no limit": "base.tables.json_tables.MAX_DOCUMENT",
        "features of LIBSVM data": "base.tables.libsvm.MAX_FEATURES",
        "cells of LIBSVM data": "base.tables.libsvm.MAX_CELLS",
        "size of a file of MNIST or CIFAR": "data.vision.images.MAX_NBYTES",
        "messages in a conversation": "data.language.chat_tokens.MAX_MESSAGES",
    },
    "Real runs": {
        "hosts in a hosts file, with ranges expanded": "scenario.cluster.hosts.MAX_HOSTS",
        "characters in a host's name": "scenario.cluster.hosts.MAX_NAME_LENGTH",
        "ranks with `--emulate kernel`": "runs.emulation.limits.MAX_KERNEL_RANKS",
    },
    "Messages": {
        "size of a tag": "core.wire.layout.MAX_TAG_BYTES",
        "size of a text or key in a payload": "core.wire.layout.MAX_TEXT_BYTES",
        "size of a payload's structure, without its arrays": "core.wire.layout.MAX_SPEC_BYTES",
        "levels of nesting in a payload": "core.wire.layout.MAX_DEPTH",
        "dimensions of an array in a payload": "core.wire.layout.MAX_DIMENSIONS",
    },
    "Connections of a real run": {
        f"size of a payload beyond {MODELS_PER_MESSAGE} models, unless `real.max_message` is set": (
            "real.coordinator.run.MIN_MESSAGE_NBYTES"
        ),
        "size of a control message": "real.control.envelope.MAX_MESSAGE_NBYTES",
        "size of a stranger's proof of the token": "real.net.handshake.CLAIM_NBYTES",
        "size of a stranger's TLS handshake": "real.net.tls.MAX_HANDSHAKE_NBYTES",
        "seconds for a handshake": "real.net.tcp.HANDSHAKE_TIMEOUT",
        "handshakes at once; further connections wait": "real.net.tcp.MAX_PENDING",
    },
}
"""For each section, what is limited and the constant in the package `psgdsim`."""

TAIL = f"""## Memory

A run is refused if the arrays in this table exceed the machine's memory, a control group's limit, or `ulimit -v`. The
peak is usually about {USUAL_PEAK_FACTOR} times as high, and a run warns if that would not fit.
A failed allocation ends a run with an error, unless XLA aborts the process first.

A worker's *state* is that of its codec, and also its parameters and optimizer state if the workers' models differ,
as in local SGD or gossip. Of federated clients, only those that train at the same time count.

| engine | holds at least |
|---|---|
| `event-driven` | each worker's state and gradient |
| `vectorized` | each worker's state, twice |
| real ranks on one machine | each worker's parameters, optimizer state, codec state and gradient |

Your own strategy can correct the count with `Steps.num_gradients` and `Models.has_own_copies`.
Arrays on GPUs are not counted.

## Signals

Ctrl-C or SIGTERM ends a run with its results so far; a run that is saving them finishes that first.
Signals within {REPEAT_SECONDS:g} s count as one, because launchers forward a signal that has already arrived.
If the run has not ended {GRACE_SECONDS:g} s after a second signal, the process and its children are killed.
Only native code that holds Python's global lock can delay that.
"""


def limits_page() -> str:
    """Return the text of the page."""
    lines = [HEAD]
    for title, limits in LIMITS.items():
        lines += ["", f"## {title}", "", "| | at most |", "|---|---|"]
        lines += [f"| {what} | {_value_text(constant)} |" for what, constant in limits.items()]
    return "\n".join([*lines, "", TAIL])


def limit_value(constant: str) -> int:
    """Return the value of a constant in `LIMITS`."""
    module, _, name = constant.rpartition(".")
    return int(getattr(import_module(f"psgdsim.{module}"), name))


def _value_text(constant: str) -> str:
    value = limit_value(constant)
    return SIZE.format(value) if constant.endswith("BYTES") else f"{value:,}"
