"""`psgdsim replay`: replay a recorded real run."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from psgdsim.base.output.display import TextTable
from psgdsim.cli import output
from psgdsim.cli.scenarios import AsJson

if TYPE_CHECKING:
    from psgdsim.runs.replay import Replay


def replay(
    folder: Annotated[Path, typer.Argument(metavar="RUN", help="The folder of a real run with --record.")],
    *,
    until: Annotated[
        int | None, typer.Option(metavar="STEP", help="Stop after this step, and show what each rank waits for.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Repeat a recorded real run in one process, bit for bit.

    If the replay differs from the run, the command fails and reports the first difference.
    """
    from psgdsim.runs import replay as replays

    result = replays.replay(folder, until=until)
    if as_json:
        output.print_json(_replay_json(result))
        return
    _print_facts(result)
    if not result.is_complete:
        _print_processes(result)


def _print_facts(result: Replay) -> None:
    lost = [
        f"rank {process.rank} (recorded up to its step {process.step})"
        for process in result.processes
        if process.status == "record ends"
    ]
    rows = {
        "step": f"{result.step}, at {result.time:.3f} s",
        "kernels": ", ".join(f"{num} {name}" for name, num in result.kernels.items()),
        "hashes": f"{result.num_hashed} results, all equal" if result.num_hashed else "not recorded",
        "messages": f"{result.num_messages}, all with equal checksums",
        "lost": ", ".join(lost) if result.is_complete else "",
        "train loss": ", ".join(f"{row['train_loss']:.6g}" for row in result.metrics if row["train_loss"] is not None),
        "parameters": f"sha256 {result.params_sha256[:16]}",
    }
    if result.is_complete:
        rows["parameters"] += ", those of the run, bit for bit"
    output.show(TextTable((), [(name, value) for name, value in rows.items() if value]))


def _print_processes(result: Replay) -> None:
    output.show()
    for process in result.processes:
        again = f" (incarnation {process.incarnation})" if process.incarnation > 1 else ""
        waits = [f"{wait.call} at {wait.place}" if wait.place else wait.call for wait in process.waits]
        state = "; ".join(waits) if waits and process.status == "running" else process.status
        output.show(f"rank {process.rank}{again}, after its step {process.step}: {state}")
    for rank, messages in result.unread.items():
        if messages:
            output.show(f"not received by rank {rank}: " + ", ".join(f"{m.tag!r} of rank {m.src}" for m in messages))


def _replay_json(result: Replay) -> Any:
    from psgdsim.runs.results.summary import replace_nonfinite

    facts = {name: value for name, value in vars(result).items() if name != "models"}
    facts["unread"] = [
        {"src": message.src, "dst": dst, "tag": message.tag}
        for dst, messages in result.unread.items()
        for message in messages
    ]
    facts["processes"] = [
        {name: getattr(process, name) for name in ("rank", "incarnation", "status", "step")}
        | {"waits": [{"call": wait.call, "place": wait.place} for wait in process.waits]}
        for process in result.processes
    ]
    return replace_nonfinite(facts)
