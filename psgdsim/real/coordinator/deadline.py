"""The coordinator's side of `max_time` in lock step; `worker.deadline` describes the protocol."""

from __future__ import annotations

from psgdsim.real.control import messages
from psgdsim.real.coordinator.members import Member
from psgdsim.real.coordinator.membership import Membership


class Deadline:
    """Names the last step once a rank's clock has reached `max_time`.

    Attributes:
        is_late: whether any rank's clock has reached `max_time`.
        last_step: the step that no rank had passed by then, once all have answered.
    """

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self.is_late = False
        self.last_step: int | None = None
        self._asked: set[Member] = set()
        self._passed = 0

    def on_message(self, member: Member, message: messages.TimeUp | messages.Passed) -> None:
        """Handle a rank's report that time is up, or of the last step that it has passed."""
        if self.last_step is not None:
            self._membership.send_all([member], messages.LastStep(self.last_step))
        elif isinstance(message, messages.Passed):
            self._passed = max(self._passed, message.step)
            self.forget(member)
        elif not self.is_late:
            self.is_late = True
            self._asked = {each for each in self._membership.present if not each.is_returning}
            self._membership.send_all(self._asked, messages.TimeUp())

    def forget(self, member: Member) -> None:
        """Stop waiting for a rank's answer."""
        self._asked.discard(member)
        if self.is_late and self.last_step is None and not self._asked:
            self.last_step = self._passed + 1
            self._membership.send_all(self._membership.present, messages.LastStep(self.last_step))
