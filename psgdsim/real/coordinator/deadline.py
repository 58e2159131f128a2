"""The coordinator's side of `max_time` in lock step; `worker.deadline` describes the protocol."""

from __future__ import annotations

from psgdsim.real.control import messages
from psgdsim.real.coordinator.members import Member
from psgdsim.real.coordinator.membership import Membership


class DeadlineCoordinator:
    """Names the last step once a rank's clock has reached `max_time`.

    Attributes:
        is_late: whether any rank's clock has reached `max_time`.
        last_step: the step that no rank had passed by then, once all have answered.
    """

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self.is_late = False
        self.last_step: int | None = None
        self._unanswered: set[Member] = set()
        self._max_passed_step = 0

    def on_message(self, member: Member, message: messages.TimeUp | messages.StepPassed) -> None:
        """Handle a rank's report that time is up, or of the last step passed."""
        if self.last_step is not None:
            self._membership.send_all([member], messages.LastStep(self.last_step))
        elif isinstance(message, messages.StepPassed):
            self._max_passed_step = max(self._max_passed_step, message.step)
            self.stop_waiting_for(member)
        elif not self.is_late:
            self.is_late = True
            self._unanswered = {other for other in self._membership.present if not other.is_rejoining}
            self._membership.send_all(self._unanswered, messages.TimeUp())

    def stop_waiting_for(self, member: Member) -> None:
        """Stop waiting for a rank's answer."""
        self._unanswered.discard(member)
        if self.is_late and self.last_step is None and not self._unanswered:
            self.last_step = self._max_passed_step + 1
            self._membership.send_all(self._membership.present, messages.LastStep(self.last_step))
