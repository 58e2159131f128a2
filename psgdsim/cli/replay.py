"""`psgdsim replay`: replay a recorded real run."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from psgdsim.base.display import Table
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

    found = replays.replay(folder, until=until)
    if as_json:
        output.print_json(_plain(found))
        return
    _print_facts(found)
    if not found.is_complete:
        _print_processes(found)


def _print_facts(found: Replay) -> None:
    lost = [f"rank {each.rank} after its step {each.step}" for each in found.processes if each.status == "record ends"]
    rows = {
        "step": f"{found.step}, at {found.time:.3f} s",
        "kernels": ", ".join(f"{num} {name}" for name, num in found.kernels.items()),
        "hashes": f"{found.num_hashed} results, all equal" if found.num_hashed else "not recorded",
        "messages": f"{found.num_messages}, all with equal checksums",
        "lost": ", ".join(lost) if found.is_complete else "",
        "train loss": ", ".join(f"{row['train_loss']:.6g}" for row in found.metrics if row["train_loss"] is not None),
        "parameters": f"sha256 {found.params_sha256[:16]}",
    }
    if found.is_complete:
        rows["parameters"] += ", those of the run, bit for bit"
    output.show(Table((), [(name, value) for name, value in rows.items() if value]))


def _print_processes(found: Replay) -> None:
    output.show()
    for each in found.processes:
        again = f" (incarnation {each.incarnation})" if each.incarnation > 1 else ""
        waits = [f"{wait.call} at {wait.place}" if wait.place else wait.call for wait in each.waits]
        what = "; ".join(waits) if waits and each.status == "running" else each.status
        output.show(f"rank {each.rank}{again}, after its step {each.step}: {what}")
    for rank, messages in found.unread.items():
        if messages:
            output.show(f"not received by rank {rank}: " + ", ".join(f"{m.tag!r} of rank {m.src}" for m in messages))


def _plain(found: Replay) -> Any:
    from psgdsim.runs.results.summary import finite

    facts = {name: value for name, value in vars(found).items() if name != "models"}
    facts["unread"] = [
        {"src": each.src, "dst": dst, "tag": each.tag} for dst, messages in found.unread.items() for each in messages
    ]
    facts["processes"] = [
        {name: getattr(each, name) for name in ("rank", "incarnation", "status", "step")}
        | {"waits": [{"call": wait.call, "place": wait.place} for wait in each.waits]}
        for each in found.processes
    ]
    return finite(facts)
