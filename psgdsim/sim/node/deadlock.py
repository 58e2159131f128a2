"""The error message of a deadlock, which describes each rank's wait."""

from __future__ import annotations

from typing import Final

from psgdsim.base.errors import Deadlock
from psgdsim.sim.node.services import NodeContext
from psgdsim.sim.ranks.process import RankProcess

MAX_LINES: Final = 20
MAX_UNREAD: Final = 3


def deadlock_error(run: NodeContext) -> Deadlock:
    """Return the error of a run whose remaining programs all wait for each other."""
    waiting = [node for node in run.nodes if not run.programs.running[node].is_done]
    lines = [f"deadlock at {run.env.now:.9g} s of virtual time: nothing is in flight, and"]
    lines += [_describe_rank(run, node) for node in waiting[:MAX_LINES]]
    if len(waiting) > MAX_LINES:
        lines.append("  ...")
    return Deadlock("\n".join(lines))


def _describe_rank(run: NodeContext, node: RankProcess) -> str:
    role = " (server)" if node.role == "server" else ""
    waits = " and ".join(_describe_waits(run, node)) or "nothing"
    line = f"  rank {node.rank}{role} (step {node.log.step}) waits for {waits}"
    unread = [f"{message.tag!r} from rank {message.src}" for message in node.mailbox.unread[:MAX_UNREAD]]
    if unread:
        line += f"; unread: {', '.join(unread)}"
    return line


def _describe_waits(run: NodeContext, node: RankProcess) -> list[str]:
    waits = [str(waiter) for waiter in node.mailbox.waiters]
    if run.barrier.is_waiting(node):
        waits.append(f"checkpoint(step={node.step})")
    waits += run.meetings.describe_waits(node)
    waits += run.members.describe_waits(node)
    return waits
