"""A PyTorch module with the user's `train` function, which makes a worker's whole round."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.user_code.content_hash import VariableWatch
from psgdsim.models.base import RoundContext
from psgdsim.models.pytorch import worker_state
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.mutations import swap_data
from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch
from psgdsim.models.pytorch.user_loss import UserLossNetwork
from psgdsim.models.pytorch.worker import Batches, TrainFn, Worker, frozen_copy, lend_module

TRIAL_ROUND: Final = RoundContext(rank=0, world_size=1, round=1, serial=0, learning_rate=0.01)
"""The first round with which the function is tried before a run."""

NUM_TRIAL_BATCHES: Final = 2
"""The batches of that round."""

NO_BATCH_WARNING: Final = (
    "in a trial round, train took nothing from `batches`, so a round has the time of one batch. Give your own "
    "DataLoaders to data.from_torch, one per worker, and iterate over `batches`"
)
NO_CHANGE_WARNING: Final = (
    "in a trial round, train changed no parameter of the module that it was given, and only that module is sent. "
    "If it trains a copy, end with net.load_state_dict(copy.state_dict())"
)


class UserTrainingNetwork(UserLossNetwork):
    """A network that only `train` trains; see `from_torch` for the arguments.

    Args:
        has_loss: whether the user supplied the loss; if not, the loss is guessed and used only in evaluations.
    """

    not_repeatable_message = (
        "train: two calls with the same model, batches, worker and seed differ, so the result would depend on the "
        "cores and the mode. Keep what a worker remembers in worker.state, not in a global variable, a closure or an "
        "attribute, and draw from the global generators of torch, numpy or random"
    )
    must_repeat = True

    def __init__(self, *arguments: Any, train: TrainFn, has_loss: bool, **keywords: Any) -> None:
        self._train, self._has_loss = train, has_loss
        self._trial, self._state = TRIAL_ROUND, worker_state.pack_state({})
        super().__init__(*arguments, **keywords)
        self.round_fn = lambda batches, worker, _turn: train(self.module, batches, worker)

    def inspect_outputs(self) -> None:
        """Find the names of the evaluation's values; there are none if the guessed loss does not fit."""
        try:
            super().inspect_outputs()
        except Exception as error:  # user code can raise anything
            if self._has_loss or self.evaluate is not None:
                raise
            self.warnings.append(f"it is not evaluated, as its loss is unknown ({error}); evaluate= can score it")
            self.evaluate = lambda _module, _batches: {}
            super().inspect_outputs()

    def round_batch(self, ids: np.ndarray) -> Any:
        """Return the batch of the training samples `ids`."""
        return self.batch(*self.read_rows(ids))

    def probe(self, *, is_training: bool) -> Tensor:
        """Return each parameter's first entries after a trial round; a failure is left for the first real round."""
        if not is_training:
            return super().probe(is_training=False)
        with contextlib.suppress(Exception):  # the function may need more batches, or a real worker
            return self._run_trial_round(lambda: self.batch(*self.samples), NUM_TRIAL_BATCHES)[0]
        return torch.zeros(0)

    def _run_trial_round(self, read: Callable[[], Any], num_batches: int) -> tuple[Tensor, np.ndarray]:
        """Run a round on copies of the trained parameters; return each copy's first entries and the worker state."""
        batches = Batches([np.arange(self.rows)] * num_batches, lambda _: read())
        trained = [param for param in self.module.parameters() if param.requires_grad]
        before = {id(param): param.data for param in trained}
        turn = self._trial._replace(num_samples=self.rows, total_samples=self.rows)
        state = worker_state.unpack_state(self._state, self.device)
        worker = Worker(turn, state, lambda: frozen_copy(self.module, before))
        with swap_data(trained, torch.clone), lend_module(self.module):
            self._train(self.module, batches, worker)
            is_same = all(torch.equal(param, before[id(param)]) for param in trained)
            if not batches.taken and NO_BATCH_WARNING not in self.warnings:
                self.warnings.append(NO_BATCH_WARNING)
            if is_same and NO_CHANGE_WARNING not in self.warnings:
                self.warnings.append(NO_CHANGE_WARNING)
            leading_values = torch.cat([param.detach().flatten()[:1024].float() for param in trained])
            return leading_values, worker_state.pack_state(worker.state)

    def try_training(self) -> None:
        """Run a first trial round, so that later trials start from the resulting worker state."""
        variables = VariableWatch(self._train)
        with contextlib.suppress(Exception), torch_scope(0), self.use_tensors({}):
            _, self._state = self._run_trial_round(lambda: self.batch(*self.samples), NUM_TRIAL_BATCHES)
            self._trial = TRIAL_ROUND._replace(round=2)
        if changed := variables.changed():
            self.warnings.append(
                Diagnostic(
                    "shared-variable",
                    f"train changes the variable {changed[0]!r}, of which each process has its own copy. Keep what a "
                    "worker remembers in worker.state, and return the numbers that you want to record",
                )
            )

    def loss(self, inputs: Tensor | None, targets: Tensor | None, ids: Tensor | None) -> Tensor:
        """Return the training loss; without one, let `train` update the running means with the batch."""
        if self._has_loss:
            return super().loss(inputs, targets, ids)
        self._run_trial_round(lambda: self.batch(inputs, targets), 1)
        return torch.zeros(())

    def gradient(self, loss: Tensor) -> Tensors:
        """Return the gradient of the user's loss."""
        if not self._has_loss:
            raise ValueError("a gradient needs loss= beside train=")
        return super().gradient(loss)
