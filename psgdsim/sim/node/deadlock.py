"""The message of a deadlock: who waits for what."""

from __future__ import annotations

from typing import Final

from psgdsim.base.errors import Deadlock
from psgdsim.sim.node.services import Services
from psgdsim.sim.ranks.process import Process

MAX_LINES: Final = 20
MAX_UNREAD: Final = 3


def deadlock(run: Services) -> Deadlock:
    """Return the error of a run whose remaining programs all wait for each other."""
    waiting = [node for node in run.nodes if not run.programs.running[node].is_done]
    lines = [f"deadlock at {run.env.now:.9g} s of virtual time: nothing is in flight, and"]
    lines += [_line(run, node) for node in waiting[:MAX_LINES]]
    if len(waiting) > MAX_LINES:
        lines.append("  ...")
    return Deadlock("\n".join(lines))


def _line(run: Services, node: Process) -> str:
    role = " (server)" if node.role == "server" else ""
    waits = " and ".join(_waits_of(run, node)) or "nothing"
    line = f"  rank {node.rank}{role} (step {node.log.step}) waits for {waits}"
    unread = [f"{message.tag!r} from rank {message.src}" for message in node.mailbox.unread[:MAX_UNREAD]]
    if unread:
        line += f"; unread: {', '.join(unread)}"
    return line


def _waits_of(run: Services, node: Process) -> list[str]:
    waits = [str(waiter) for waiter in node.mailbox.waiters]
    if run.barrier.is_waiting(node):
        waits.append(f"checkpoint(step={node.step})")
    waits += run.meetings.waits_of(node)
    waits += run.members.waits_of(node)
    return waits
