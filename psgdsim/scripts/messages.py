"""What psgdsim and the process of a rank tell each other, as lines of JSON on its standard input and output.

The process reads a `Job`. A further line asks it to stop after its step, and it exits at once when its input closes.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from psgdsim.scripts.record import RankRecord

Engine = Literal["gloo", "fake", "own"]
"""What computes: the CPU over gloo, nothing, or the script's own devices and back end."""


class Job(Struct, frozen=True):
    """The script that a rank runs.

    Attributes:
        target: a file, or the name of a module.
        is_module: which of the two.
        args: its arguments.
        engine: what computes.
        max_steps: the step after which it is stopped; None to let it end by itself.
        seed: that of the global random generators, for a script that sets none.
        variables: its environment variables. Without `MASTER_PORT`, it hosts the rendezvous on a free port.
        pretends_gpu: whether it is told from the start that it has a GPU, although the CPU computes.
    """

    target: str
    is_module: bool
    args: tuple[str, ...]
    engine: Engine
    max_steps: int | None
    seed: int
    variables: dict[str, str] = {}
    pretends_gpu: bool = False


class Ending(Struct, frozen=True):
    """How a rank has ended.

    Attributes:
        how: `finished` by itself, `stopped` on request, `failed` with an error, `refused` by psgdsim, or `lost`
            without a report.
        message: the traceback, or the reason for the refusal.
    """

    how: Literal["finished", "stopped", "failed", "refused", "lost"]
    message: str = ""


class Report(Struct):
    """What a rank has done since its last report; only the last one has an `ending`.

    The first report of the rank that hosts the rendezvous has its `port`.
    """

    news: RankRecord
    ending: Ending | None = None
    port: int | None = None
