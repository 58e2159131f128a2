"""Runs from flags alone: `psgdsim server` and `psgdsim client`, one machine or terminal per rank.

The flags describe an ordinary scenario whose workers are started by hand, or simulated: an mlp 128-128 with tanh,
trained by SGD over unicast. Underscores and dashes are interchangeable in flag names.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from psgdsim.base.errors import ScenarioError
from psgdsim.base.system import shell
from psgdsim.cli import output
from psgdsim.cli.run import OutOption, run_and_print
from psgdsim.cli.scenarios import AsJson, ModeOption, OverridesOption
from psgdsim.cli.sweep import print_sweep

if TYPE_CHECKING:
    from psgdsim.scenario.schema import Scenario

NodeCount = Annotated[
    str, typer.Option("--node-count", "--node_count", metavar="N", help="The number of clients; 2..9 makes a sweep.")
]
BatchSize = Annotated[
    int, typer.Option("--batch-size", "--batch_size", min=1, help="Samples per step over all clients together.")
]
RedundancyOption = Annotated[int, typer.Option("--redundancy", min=1, help="How many clients compute each block.")]
CodecName = Annotated[
    str,
    typer.Option("--codec", help="plain, ccdc (coded all-gather), ndc, ps, or a codec that `psgdsim list` shows."),
]
PsgdName = Annotated[
    str | None, typer.Option("--psgd", help="The strategy: ssgd (default), asgd, pa, fast, dc-asgd, fed-avg, laq.")
]
ServerCodec = Annotated[
    str | None,
    typer.Option(
        "--server-codec",
        "--server_codec",
        help="Use a parameter server that replies with parameters (simple), their differences (grad), or differences "
        "in a codec such as sgq; dc is dc-asgd.",
    ),
]
LearnRate = Annotated[float, typer.Option("--learn-rate", "--learn_rate", help="The learning rate of SGD.")]
EpochsOption = Annotated[int, typer.Option("--epochs", min=1, help="Passes over the training data; rounds in fed-avg.")]
PortOption = Annotated[
    int, typer.Option("--working-ports", "--working_ports", min=1, max=65535, help="The port to listen on.")
]
BlockAssignment = Annotated[
    str,
    typer.Option(
        "--block-assignment",
        "--block_assignment",
        help="Which clients hold a block: iid (subsets), dpa (duplicate), cyclic.",
    ),
]
DataOption = Annotated[str, typer.Option("--data", help="The data set: digits, mnist, fashion_mnist, ...")]
AddressOption = Annotated[str, typer.Option("--ip", help="The address to listen on.")]

_HOST: Final = "127.0.0.1"
_PORT: Final = 55555

_REAL_NETWORK: Final = {"kind": "star", "bandwidth": None, "latency": "0 s", "multicast": "unicast"}

_SIMULATED_CLUSTER: Final = {
    "topology": {**_REAL_NETWORK, "bandwidth": "1 Gbit/s", "latency": "200 us"},
    # A rate instead of a time, because a client's share of the batch shrinks as clients are added.
    "compute": {"kind": "flops", "rate": "10 GFLOP/s", "memory_bandwidth": "10 GB/s"},
}


def server(
    *,
    node_count: NodeCount,
    batch_size: BatchSize,
    redundancy: RedundancyOption = 1,
    codec: CodecName = "plain",
    psgd: PsgdName = None,
    server_codec: ServerCodec = None,
    learn_rate: LearnRate = 0.05,
    epochs: EpochsOption = 1,
    working_ports: PortOption = _PORT,
    block_assignment: BlockAssignment = "iid",
    data: DataOption = "digits",
    ip: AddressOption = _HOST,
    mode: ModeOption = "real",
    overrides: OverridesOption = None,
    out: OutOption = None,
    as_json: AsJson = False,
) -> None:
    """Wait for clients and train with them, or simulate that.

    The flags describe the experiment, whose model is an MLP with two hidden layers of 128 units. Start the clients with
    `psgdsim client`, here or on other machines. A parameter server runs on this machine, and needs no client.
    """
    from psgdsim.scenario.parallel_sgd import MethodOptions

    counts, changes = _node_counts(node_count), overrides or []
    method = MethodOptions(psgd, codec, server_codec, redundancy, block_assignment, label=_option_to_flag)
    specs = method.specs()
    is_step_an_epoch = "local_epochs" in specs["strategy"]
    scenario = {
        "name": method.name if len(counts) > 1 else f"{method.name}-{counts[0]}",
        "world_size": max(counts),
        "model": {"kind": "mlp", "hidden": [128, 128], "activation": "tanh"},
        "data": {"kind": data},
        "global_batch_size": batch_size,
        "optimizer": {"kind": "sgd", "learning_rate": learn_rate},
        **specs,
        "max_steps" if is_step_an_epoch else "epochs": epochs,
    }
    if mode == "real":
        real = {"processes": "manual", "servers": "local", "host": ip, "port": working_ports}
        scenario |= {"topology": _REAL_NETWORK, "real": real}
    else:
        scenario |= _SIMULATED_CLUSTER
        _, written = _first_valid_scenario(scenario, counts, changes)
        _print_assumptions(written, has_address=(ip, working_ports) != (_HOST, _PORT))
    if len(counts) > 1:
        _run_sweep(scenario, counts, mode, changes, out, is_json=as_json)
    else:
        run_and_print(scenario, mode, out=out, overrides=changes, seed=None, is_json=as_json)


def _option_to_flag(option: str) -> str:
    return f"--{option.replace('_', '-')}"


def _node_counts(text: str) -> list[int]:
    from psgdsim.scenario.sweep import split_values

    values = split_values(text, "--node-count")
    if not all(value.isdecimal() and int(value) > 0 for value in values):
        raise ScenarioError(f"--node-count: expected numbers of at least 1, such as 4 or 2..9; got {text!r}")
    return [int(value) for value in values]


def _first_valid_scenario(
    scenario: dict[str, Any], counts: list[int], changes: list[str]
) -> tuple[Scenario, dict[str, Any]]:
    """Return the scenario and YAML for the first valid client count, or raise the last count's error."""
    from psgdsim.scenario.load import read_with_data

    for count in counts[:-1]:
        with contextlib.suppress(ScenarioError):
            return read_with_data(scenario | {"world_size": count}, changes)
    return read_with_data(scenario | {"world_size": counts[-1]}, changes)


def _print_assumptions(written: dict[str, Any], *, has_address: bool) -> None:
    """Print the network and machine settings of a scenario's YAML as `--set` overrides."""
    from psgdsim.scenario.yaml.writer import as_yaml

    output.print_message("the simulated times assume these settings, which you can change:")
    for key in _SIMULATED_CLUSTER:
        output.print_message("  --set " + shell.quote(f"{key}={as_yaml(written.get(key))}"))
    if has_address:
        output.print_message("--ip and --working-ports are only used with --mode real")


def _run_sweep(
    scenario: dict[str, Any], counts: list[int], mode: ModeOption, changes: list[str], out: OutOption, *, is_json: bool
) -> None:
    from psgdsim.runs.sweeps import sweep

    if is_json:
        raise ScenarioError("--json: expected one --node-count; the results of several are in sweep.csv")
    if mode == "real" and _first_valid_scenario(scenario, counts, changes)[0].real.processes == "manual":
        raise ScenarioError(
            "--node-count: a client joins only one run; for several, add --mode sim, "
            "or --set real.processes=local to start the clients on this machine"
        )
    settings = {"world_size": counts}
    print_sweep(sweep(scenario, settings, mode=mode, out=out, overrides=changes, announce=output.print_message))
