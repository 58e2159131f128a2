"""The error or signal that ends a simulation early."""

from __future__ import annotations

from psgdsim.base.errors import Interrupted, RunError, wrap_program_error
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.values import processes
from psgdsim.sim.values.handles import explain_handle_error


class FailureState:
    """The first error of a run; later errors are mostly consequences of the first.

    Attributes:
        error: the first error; None while the run continues.
        signum: the signal that has asked the run to stop, or 0.
    """

    def __init__(self, env: VirtualClock) -> None:
        self.error: BaseException | None = None
        self.signum = 0
        self._env = env
        self._location = ""

    def fail_run(self, error: BaseException | None) -> None:
        """End the run with an error that belongs to no program."""
        if self.error is None:
            self.error = error

    def fail_rank(self, rank: int, error: BaseException) -> None:
        """End the run with an error in a rank's program."""
        if self.error is not None:
            return
        self._location = f"in the program of rank {rank} at {self._env.now:.9g} s of virtual time"
        self.error = error

    def clear(self) -> None:
        """Forget an error from which the run recovers."""
        self.error = Interrupted(self.signum) if self.signum else None
        self._location = ""

    def interrupt(self, signum: int) -> None:
        """End the run and keep the partial results."""
        self.signum = signum
        if not processes.is_distributed():  # several processes must stop after the same step
            self.fail_run(Interrupted(signum))

    def share_signal(self, step: int) -> None:
        """End a distributed run after a step if any of its processes has received a signal."""
        if processes.is_distributed() and (signum := processes.end_step(step, self.signum)):
            self.error = Interrupted(signum)

    def located_error(self) -> RunError | None:
        """Return the error with its rank and time, for the run's outcome."""
        if self.error is None:
            return None
        return wrap_program_error(explain_handle_error(self.error), self._location)
