"""Send the saved states to the ranks of a resumed run, before the clock starts."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from psgdsim.core.run_checkpoints import RunState
from psgdsim.real.control import messages
from psgdsim.real.control.parcels import ParcelSender
from psgdsim.real.coordinator.members import Member, MemberLeft, MessageReceived
from psgdsim.real.coordinator.supervisor import Supervisor
from psgdsim.real.net.connection import ConnectionEnded, cancel_tasks


def states_by_rank(saved: RunState, first_rank: int, heirs: Sequence[int]) -> dict[int, Any]:
    """Return the saved state for each rank; `heirs` without a saved state get another rank's."""
    personal = saved.ranks.get(first_rank, {}).get("personal", {})
    states = {rank: {"personal": {rank: local}} for rank, local in personal.items()} | saved.ranks
    # Real ranks keep whole models, so one state serves a group; it must match those that the group has already.
    source = min(saved.ranks.keys() & heirs or saved.ranks)
    for heir in heirs:
        states.setdefault(heir, {"state": saved.ranks[source]["state"]})
    return states


async def distribute_states(
    supervisor: Supervisor, members: Sequence[Member], states: Mapping[int, Any]
) -> list[MessageReceived | MemberLeft]:
    """Wait until each member with a saved state is restored or lost; return the other events received.

    Raises:
        PsgdsimError: the run has failed, or a signal has arrived.
    """
    awaited = {member for member in members if member.rank in states}
    sending = [asyncio.create_task(_send_state(supervisor, member, states[member.rank])) for member in awaited]
    others = []
    try:
        while awaited:
            event = await supervisor.next_event()
            is_restored = isinstance(event, MessageReceived) and isinstance(event.message, messages.StateRestored)
            if is_restored or isinstance(event, MemberLeft):
                awaited.discard(event.member)
            if not is_restored:
                others.append(event)
    finally:
        await cancel_tasks(*sending)
    return others


async def _send_state(supervisor: Supervisor, member: Member, state: Any) -> None:
    parcels = ParcelSender(member.channel)
    try:
        await parcels.send("rank", state)
    except ConnectionEnded:
        return  # its channel reports the loss
    except OSError as error:
        cause = f"its state cannot be read from the checkpoint: {error.strerror or error}"
        supervisor.membership.events.put_nowait(MemberLeft(member, cause))
    finally:
        await parcels.close()
