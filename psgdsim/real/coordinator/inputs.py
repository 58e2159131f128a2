"""The check that each machine has the same plugins and data as the coordinator."""

from __future__ import annotations

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.log import logger
from psgdsim.real import inputs
from psgdsim.real.coordinator.members import Member, MemberLeft
from psgdsim.real.coordinator.membership import Membership


class InputCheck:
    """Compares the digests that ranks report with the `expected` ones."""

    def __init__(self, expected: inputs.InputDigests, membership: Membership) -> None:
        self._expected = expected
        self._membership = membership
        self._warned: set[tuple[str, str]] = set()

    def compare(self, member: Member, digests: inputs.InputDigests) -> None:
        """Warn if a rank's data differs; refuse a rejoining rank whose plugin differs.

        Raises:
            PsgdsimError: the plugin of one of the initial ranks differs.
        """
        for mismatch in inputs.find_mismatches(self._expected, digests):
            name = mismatch.name
            text = mismatch.message(f"{member.name} at {member.location}")
            if not mismatch.is_code:
                self._warn(member, name, text)
            elif member.is_rejoining:
                self._warn(member, name, f"{text}; the worker was refused")
                member.failure = mismatch.description
                self._membership.events.put_nowait(MemberLeft(member, member.failure))
                return
            else:
                raise PsgdsimError(text)

    def _warn(self, member: Member, name: str, text: str) -> None:
        """Warn once for each machine and input, and at once: the run may take days."""
        if (member.host, name) not in self._warned:
            self._warned.add((member.host, name))
            self._membership.warn("different-input", text)
            logger.info(self._membership.warnings[-1])
