"""Runs from flags alone: `psgdsim server` and `psgdsim client`, one machine or terminal per rank.

The flags describe an ordinary scenario in real mode whose workers are started by hand: an mlp 128-128 with tanh,
trained by SGD over unicast. Underscores and dashes are the same in their names.
"""

from __future__ import annotations

from typing import Annotated, Any

import typer

from psgdsim.base.errors import ScenarioError, nearest
from psgdsim.cli.run import Out, run_and_print
from psgdsim.cli.scenarios import AsJson

NodeCount = Annotated[int, typer.Option("--node-count", "--node_count", min=1, help="The number of clients.")]
BatchSize = Annotated[
    int, typer.Option("--batch-size", "--batch_size", min=1, help="Samples per step over all clients together.")
]
Redundancy = Annotated[int, typer.Option("--redundancy", min=1, help="How many clients compute each block.")]
CodecName = Annotated[
    str,
    typer.Option("--codec", help="plain, ccdc (coded all-gather of all blocks), or a codec that `psgdsim list` shows."),
]
PsgdName = Annotated[str, typer.Option("--psgd", help="The strategy: ssgd, synchronous SGD.")]
LearnRate = Annotated[float, typer.Option("--learn-rate", "--learn_rate", help="The learning rate of SGD.")]
Epochs = Annotated[int, typer.Option("--epochs", min=1, help="Passes over the training data.")]
Port = Annotated[
    int, typer.Option("--working-ports", "--working_ports", min=1, max=65535, help="The port to listen on.")
]
BlockAssignment = Annotated[
    str,
    typer.Option(
        "--block-assignment",
        "--block_assignment",
        help="Which clients hold a block: iid (subsets), duplicate, cyclic.",
    ),
]
Data = Annotated[str, typer.Option("--data", help="The data set: digits, mnist, fashion_mnist, ...")]
Address = Annotated[str, typer.Option("--ip", help="The address to listen on.")]

_ASSIGNMENTS = {"iid": "subsets", "subsets": "subsets", "duplicate": "duplicate", "cyclic": "cyclic"}


def server(
    *,
    node_count: NodeCount,
    batch_size: BatchSize,
    redundancy: Redundancy = 1,
    codec: CodecName = "plain",
    psgd: PsgdName = "ssgd",
    learn_rate: LearnRate = 0.05,
    epochs: Epochs = 1,
    working_ports: Port = 55555,
    block_assignment: BlockAssignment = "iid",
    data: Data = "digits",
    ip: Address = "127.0.0.1",
    out: Out = None,
    as_json: AsJson = False,
) -> None:
    """Wait for clients, then train with them in real mode.

    The flags describe the experiment. Start the clients with `psgdsim client`, here or on other machines.
    """
    _expect("--psgd", psgd, ["ssgd"])
    _expect("--block-assignment", block_assignment, _ASSIGNMENTS)
    strategy, codec_spec = _coding(codec, redundancy, block_assignment)
    scenario = {
        "name": f"{psgd}-{codec}-{node_count}",
        "world_size": node_count,
        "model": {"kind": "mlp", "hidden": [128, 128], "activation": "tanh"},
        "data": {"kind": data},
        "global_batch_size": batch_size,
        "optimizer": {"kind": "sgd", "learning_rate": learn_rate},
        "strategy": strategy,
        "codec": codec_spec,
        "topology": {"kind": "star", "bandwidth": None, "latency": "0 s", "multicast": "unicast"},
        "epochs": epochs,
        "real": {"processes": "manual", "host": ip, "port": working_ports},
    }
    run_and_print(scenario, "real", out=out, overrides=[], seed=None, is_json=as_json)


def _coding(codec: str, redundancy: int, block_assignment: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the specs of the strategy and the codec."""
    from psgdsim.cli.codecs.bench import built_in

    if codec == "ccdc":
        if _ASSIGNMENTS[block_assignment] != "subsets":
            raise ScenarioError(f"--block-assignment: codec ccdc needs 'iid'; got {block_assignment!r}")
        return {"kind": "coded_shuffle", "code": "cdc_all_gather", "redundancy": redundancy}, {"kind": "identity"}
    kind = "identity" if codec == "plain" else codec
    _expect("--codec", codec, ["plain", "ccdc", *built_in()])
    strategy = {"kind": "all_reduce", "algorithm": "broadcast", "redundancy": redundancy}
    if redundancy > 1 or block_assignment != "iid":  # the flag's default must not cause a warning about an idle key
        strategy["assignment"] = _ASSIGNMENTS[block_assignment]
    return strategy, {"kind": kind}


def _expect(flag: str, value: str, valid: Any) -> None:
    if value not in valid:
        raise ScenarioError(f"{flag}: nothing is called {value!r}; {nearest(value, valid)}")
