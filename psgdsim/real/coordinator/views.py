"""The coordinator's side of a run whose workers may leave and join; `psgdsim.core.views` makes the decisions."""

from __future__ import annotations

from collections.abc import Callable

from psgdsim.base.log import logger
from psgdsim.core.views.protocol import View
from psgdsim.core.views.quorum import Answer, Quorum
from psgdsim.real.control import messages
from psgdsim.real.coordinator.members import Left, Member
from psgdsim.real.coordinator.supervisor import Comeback, Supervisor


class Views:
    """Connects the processes of a run to a `Quorum`."""

    def __init__(self, quorum: Quorum, supervisor: Supervisor, clock: Callable[[], float]) -> None:
        self.quorum, self._supervisor, self._clock = quorum, supervisor, clock
        self._membership = supervisor.membership

    def on_ask(self, member: Member, ask: messages.Ask) -> None:
        """Pass on a worker's request."""
        self.quorum.on_request(member.rank, ask.request)
        self.settle()

    def lose(self, left: Left, comeback: Comeback) -> None:
        """Report a loss."""
        self.quorum.lose(left.member.rank, left.cause, returns=comeback.returns, at_step=comeback.at_step)
        self.settle()

    def end(self) -> None:
        """Dismiss the workers that wait to be admitted."""
        self.quorum.end()
        self.settle()

    def settle(self) -> None:
        """Carry out the decisions that are due; during a pause, some depend only on the time.

        Raises:
            RankFailed: the run cannot continue.
        """
        now, before = self._clock(), self.quorum.state.view
        for effect in self.quorum.settle(now):
            member = self._membership.workers[effect.rank]
            if not isinstance(effect, Answer):
                self._supervisor.evict(member, effect.peer)
            elif not member.is_lost:
                view, verdict = (effect.value, None) if isinstance(effect.value, View) else (None, effect.value)
                reply = messages.Reply(effect.request.kind, effect.request.view, now, view, verdict)
                self._membership.send_all([member], reply)
        if (view := self.quorum.state.view) is not before and before.number:
            logger.info(f"step {view.step + 1} begins with ranks {', '.join(map(str, view.members))}")
