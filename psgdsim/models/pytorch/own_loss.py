"""A PyTorch module with the user's loss function, which gets whole batches."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.errors import nearest, shown
from psgdsim.base.lazy import np
from psgdsim.models.base import OwnLoss, Problem
from psgdsim.models.host import Call, Host
from psgdsim.models.pytorch import devices
from psgdsim.models.pytorch.calls import ROWS
from psgdsim.models.pytorch.losses import IGNORED
from psgdsim.models.pytorch.network import Network
from psgdsim.models.pytorch.tensors import Tensor, Tensors, channels_first, to_numpy, to_tensor, torch

Loss = Callable[[Any, Any], Any]
"""`(module, batch) -> loss`, or a mapping with `loss` and further numbers."""

_LARGER_IS_BETTER: Final = re.compile(
    r"^(?!.*(loss|err))"
    r".*(acc|dice|iou|jaccard|f1|auc|auroc|precision|recall|score|psnr|ssim|bleu|rouge|ndcg|mrr|hit|reward|correct"
    r"|top_?\d|(^|_)(m?ap|r2|elbo)(_|\d|$))"
)
"""Any other name is taken for a term of the loss, or an error."""


class WithOwnLoss(Network):
    """A network that is only called through a loss; see `from_torch` for the arguments.

    Attributes:
        rows: the batch size.
        goals: the names of the loss's further values, each with `max` or `min`.
        needs_full_batches: whether the loss fails on fewer samples, and the data allows to drop them.
    """

    def __init__(self, module: Any, problem: Problem, device: Any, loss: Loss, goals: Mapping[str, str]) -> None:
        self._loss, self.goals, self.rows = loss, dict(goals), len(problem.inputs)
        self._samples = to_tensor(problem.inputs), to_tensor(problem.targets)
        self._needs_gradients = self.needs_full_batches = False
        super().__init__(module, problem, device)

    def examine(self) -> None:
        """Find the names of the loss's values, and what it needs in an evaluation."""
        try:
            names = [*self._evaluated(*self._samples)]
        except RuntimeError:  # such as a loss that differentiates the module's outputs
            self._needs_gradients = True
            names = [*self._evaluated(*self._samples)]
            if any(each.grad is not None for each in self.module.parameters()):
                raise ValueError("loss: expected it to return the loss; remove its call of backward()") from None
        if self.module.training:
            self.warnings.append("the loss calls train(), so evaluations have dropout and batch statistics")
        self._name_goals([name for name in names if name != "loss"])
        if self.problem.drop_last and self.rows > 1:
            try:
                self._evaluated(*(each[1:] for each in self._samples))
            except Exception:  # user code can raise anything
                self.needs_full_batches = True
                self.notes.append("the loss takes only full batches, so evaluations drop their last batch, too")

    def _name_goals(self, names: list[str]) -> None:
        for name in self.goals.keys() - names:
            raise ValueError(f"goals: the loss returns no {name!r}; {nearest(name, names)}")
        guessed = {name: "max" if _LARGER_IS_BETTER.search(name.lower()) else "min" for name in names}
        unsure = [f"{name}: {goal}" for name, goal in guessed.items() if name not in (*self.goals, "accuracy")]
        self.notes += [f"guessed the goals {', '.join(unsure)}; from_torch(goals=) sets them"] if unsure else []
        self.goals = guessed | self.goals

    def probe(self, *, is_training: bool) -> Tensor:
        """Return the loss on the problem's samples."""
        with torch.set_grad_enabled(self._needs_gradients or torch.is_grad_enabled()):
            return self._values(*self._samples, is_training=is_training)["loss"]

    def check_gradient(self) -> None:
        """Raise `ValueError` unless the loss depends on a trained parameter."""
        self._evaluated(*self._samples)  # `weights` may have undone an initialisation from data, as in ActNorm
        with torch.enable_grad(), self.holding({}):
            loss = self.probe(is_training=True)
            if not loss.requires_grad or all(each is None for each in self.gradient(loss).values()):
                raise ValueError(
                    "loss: expected a tensor that depends on the parameters of its first argument; it must call that "
                    "module, and must not use item(), detach() or no_grad()"
                )

    def loss(self, inputs: Tensor | None, targets: Tensor | None, _ids: Tensor | None) -> Tensor:
        """Return the training loss of a batch."""
        return self._values(inputs, targets, is_training=True)["loss"]

    def scores(self, inputs: Tensor, targets: Tensor, first: int) -> Tensors:
        """Return the values of each batch in an evaluation, as a row; `first` is the number of the first batch."""
        from psgdsim.base.global_rng import seed_all

        rows = []
        for number, batch in enumerate(zip(inputs.split(self.rows), targets.split(self.rows), strict=True), first):
            seed_all(rng.derive(self.problem.seed, "evaluation", number) % 2**32)
            found = self._evaluated(*batch)
            if found.keys() != {"loss", *self.goals}:
                raise ValueError(f"loss: expected the keys {['loss', *self.goals]} for every batch; got {[*found]}")
            rows.append([found[name].item() for name in ("loss", *self.goals)])
        return {".scores": torch.tensor(rows, dtype=torch.float64)}

    def _evaluated(self, inputs: Tensor, targets: Tensor) -> Tensors:
        with torch.set_grad_enabled(self._needs_gradients):
            return self._values(inputs, targets, is_training=False)

    def _values(self, inputs: Tensor, targets: Tensor, *, is_training: bool) -> Tensors:
        self.set_mode(is_training=is_training)
        found = self._loss(self.module, self._batch(inputs, targets))
        if not isinstance(found, Mapping | torch.Tensor) or (isinstance(found, Mapping) and "loss" not in found):
            got = f"the keys {[*found]}" if isinstance(found, Mapping) else f"a {type(found).__name__}"
            raise ValueError(f"loss: expected it to return a tensor, or a dict with 'loss' and metrics; got {got}")
        values = found if isinstance(found, Mapping) else {"loss": found}
        return {name: _number(name, values[name]) for name in (["loss"] if is_training else values)}

    def _batch(self, inputs: Tensor, targets: Tensor) -> Any:
        problem = self.problem
        if problem.reader is None or not problem.has_batches:
            if problem.has_masks:  # as PyTorch's embeddings and cross-entropy expect them
                inputs, targets = inputs.clamp(min=0), targets.masked_fill(targets < 0, IGNORED)
            inputs = self.converted(inputs)
            return [channels_first(inputs) if problem.has_images else inputs, self.converted(targets)]
        batch = problem.reader.read(to_numpy(inputs))
        return batch if self.device.type == "cpu" else devices.moved(batch, self.device)


def _number(name: Any, value: Any) -> Tensor:
    if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9_]+", name):
        raise ValueError(f"loss: expected names of letters, digits and underscores; got {name!r}")
    if isinstance(value, int | float | np.number | np.ndarray):
        value = torch.tensor(np.asarray(value, float))
    if not isinstance(value, torch.Tensor) or value.numel() != 1:
        got = f"shape {tuple(value.shape)}; take its mean" if isinstance(value, torch.Tensor) else shown(value)
        raise ValueError(f"loss: expected one number for {name!r}; got {got}")
    return value.reshape(())


def own_loss_of(network: WithOwnLoss, host: Host) -> OwnLoss:
    """Return the evaluation of a network, which needs no jax program."""
    rows, names = network.rows, ("loss", *network.goals)
    num = rows * math.ceil(ROWS / rows)

    def scores(params: Any, inputs: Any, targets: Any) -> dict[str, Any]:
        arrays = {name: _read_only(each) for name, each in params.items()}
        found, calls = np.empty((math.ceil(len(inputs) / rows), len(names))), []
        for at in range(0, len(inputs), num):
            batches = {".inputs": inputs[at : at + num], ".targets": targets[at : at + num], ".first": at // rows}
            given = arrays | {name: _read_only(each) for name, each in (batches | {".seed": at}).items()}
            calls.append(Call("scores", given, {".scores": found[at // rows : (at + num) // rows]}))
        host.run(calls)
        return dict(zip(names, found.repeat(rows, axis=0)[: len(inputs)].T, strict=True))

    return OwnLoss(network.goals, rows, scores, needs_full_batches=network.needs_full_batches)


def _read_only(array: Any) -> Any:
    view = np.asarray(array).view()
    view.flags.writeable = False
    return view
