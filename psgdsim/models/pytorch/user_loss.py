"""A PyTorch module with the user's loss function, which gets whole batches."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.errors import error_location, name_hint
from psgdsim.base.lazy import np
from psgdsim.base.types import BROADCAST, WORKER_STATE
from psgdsim.base.user_code.signatures import takes_argument
from psgdsim.models.base import TERMS_KEY, ModelContext, UserLoss
from psgdsim.models.host import HostCall, HostExecutor, read_only
from psgdsim.models.pytorch import devices
from psgdsim.models.pytorch.calls import EVAL_ROWS_PER_CALL, SPLIT_SCORES
from psgdsim.models.pytorch.losses import IGNORE_INDEX
from psgdsim.models.pytorch.masks import refuse_double_shift, scale_gradient
from psgdsim.models.pytorch.mutations import swap_data
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import Tensor, Tensors, channels_first, to_scalar_tensor, to_tensor, torch
from psgdsim.models.pytorch.token_counts import LossTermCounter
from psgdsim.models.pytorch.worker import Batches, EvaluatedWorker, lend_module
from psgdsim.models.pytorch.worker_state import unpack_state

LossFn = Callable[[Any, Any], Any]
"""`(module, batch) -> loss`, or a mapping with `loss` and further numbers."""

EvaluateFn = Callable[..., Any]
"""`(module, batches)`, or `(module, batches, worker)` -> a mapping of numbers."""

NUM_PROBED: Final = 256
"""`evaluate` is tried on this many samples before a run; a score such as the AUC needs several classes."""

NUM_EVALUATION_CALLS: Final = 128
MAX_CALL_NBYTES: Final = 2**24
"""A large evaluation has this many calls, enough to keep all cores busy, unless their inputs would be larger."""

_COUNT: Final = ".count"

_LARGER_IS_BETTER: Final = re.compile(
    r"^(?!.*(loss|err))"
    r".*(acc|dice|iou|jaccard|f1|auc|auroc|precision|recall|score|psnr|ssim|bleu|rouge|ndcg|mrr|hit|reward|correct"
    r"|top_?\d|(^|_)(m?ap|r2|elbo)(_|\d|$))"
)
"""Any other name is taken for a term of the loss, or an error."""


class UserLossNetwork(TorchNetwork):
    """A network that is only called through a loss; see `from_torch` for the arguments.

    Attributes:
        rows: the batch size.
        goals: the names of the loss's further values, each with `max` or `min`.
        needs_full_batches: whether the loss fails on fewer samples, and the data allows dropping partial batches.
        is_personal: whether `evaluate` takes a worker.
        reports_loss: whether an evaluation has the value `loss`.
        term_counter: counts the terms of a batch's loss, unless the terms are samples.
    """

    def __init__(
        self,
        module: Any,
        problem: ModelContext,
        device: Any,
        loss: LossFn,
        goals: Mapping[str, str],
        *,
        evaluate: EvaluateFn | None = None,
        changing: Sequence[str] = (),
    ) -> None:
        self._loss, self.evaluate = loss, evaluate
        self.is_personal = evaluate is not None and takes_argument(evaluate, 2, "worker")
        self.goals = dict(goals)
        self.rows = len(problem.inputs)
        self.samples = to_tensor(problem.inputs), to_tensor(problem.targets)
        self._needs_gradients = self._needs_training = self._calls_train = self.needs_full_batches = False
        self.reports_loss = True
        self.term_counter: LossTermCounter | None = None
        super().__init__(module, problem, device, changing)

    def inspect_outputs(self) -> None:
        """Find the names of the metrics, and the mode that an evaluation needs."""
        names = self._probe_loss() if self.evaluate is None else self._probe_evaluate()
        self.reports_loss = "loss" in names
        self._guess_goals([name for name in names if name != "loss"])

    def _probe_evaluate(self) -> list[str]:
        self._needs_gradients = self._needs_training = True  # the loss is never called in eval mode
        num = len(self.problem.train_rows[0])
        ids = np.sort(rng.stream(0, "evaluation").choice(num, min(num, NUM_PROBED), replace=False))
        ids = self.problem.first_trial_id + np.arange(len(ids)) if self.problem.first_trial_id else ids
        trained = [tensor for tensor in self.module.parameters() if tensor.requires_grad and not _is_lazy(tensor)]
        with swap_data([*trained, *self._non_lazy_buffers()], torch.clone):
            try:
                return [*self._evaluate_split(*self.read_rows(ids), 0, EvaluatedWorker(0, 1, {}, {}))]
            except KeyError as error:
                if not self.is_personal:
                    raise
                raise ValueError(
                    f"evaluate: it finds no {error}{error_location(error)}; it is also called before a client's first "
                    "round, when worker.state and worker.broadcast are empty"
                ) from None

    def _non_lazy_buffers(self) -> list[Tensor]:
        return [tensor for tensor in self.module.buffers() if not _is_lazy(tensor)]

    def _probe_loss(self) -> list[str]:
        with refuse_double_shift(self):
            names = self._probe_eval_modes()
        if any(tensor.grad is not None for tensor in self.module.parameters()):
            raise ValueError("loss: expected it to return the loss; remove its call of backward()")
        if self.module.training and not self._needs_training:
            self._calls_train = True
            names = self._probe_eval_modes()
        if self._needs_training:
            self.notes.append("the loss fails in eval mode, so evaluations have dropout and batch statistics")
        if self.problem.drop_last and self.rows > 1:
            try:
                self._evaluate_batch(*(tensor[1:] for tensor in self.samples))
            except Exception:  # user code can raise anything
                self.needs_full_batches = True
                self.notes.append("the loss takes only full batches, so evaluations drop their last batch, too")
        return names

    def _probe_eval_modes(self) -> list[str]:
        """Find the minimal settings that the loss needs in an evaluation, and return the metric names."""
        errors = []
        # A loss may differentiate the module's outputs, and detectors return their losses only in training.
        for self._needs_gradients, self._needs_training in ((False, False), (True, False), (True, True)):
            try:
                return [*self._evaluate_batch(*self.samples)]
            except Exception as error:  # user code can raise anything
                errors.append(error)
        raise errors[-1]

    def _guess_goals(self, names: list[str]) -> None:
        source = "the loss" if self.evaluate is None else "evaluate"
        for name in self.goals.keys() - names:
            raise ValueError(f"goals: {source} returns no {name!r}; {name_hint(name, names)}")
        guessed = {name: "max" if _LARGER_IS_BETTER.search(name.lower()) else "min" for name in names}
        unsure = [f"{name}: {goal}" for name, goal in guessed.items() if name not in (*self.goals, "accuracy")]
        self.notes += [f"guessed the goals {', '.join(unsure)}; from_torch(goals=) sets them"] if unsure else []
        self.goals = guessed | self.goals

    def probe(self, *, is_training: bool) -> Tensor:
        """Return the loss on the problem's samples."""
        with torch.set_grad_enabled(self._needs_gradients or torch.is_grad_enabled()):
            return self._call_loss(*self.samples, is_training=is_training or self._needs_training)["loss"]

    def probe_inputs(self, inputs: Tensor) -> Tensor:
        """Return the training loss on other inputs, with the problem's targets."""
        return self._call_loss(inputs, self.samples[1], is_training=True)["loss"]

    def trial_pass(self, number: int) -> Tensor:
        """Return the training loss, on other samples than `probe` unless `number` is 0 or the samples stay at sites."""
        is_first = not number or self.problem.first_trial_id
        rows = self.samples if is_first else self.read_rows(self.trial_ids(number))
        return self._call_loss(*rows, is_training=True)["loss"]

    def try_training(self) -> None:
        """Raise `ValueError` unless the loss depends on a trained parameter."""
        self._evaluate_batch(*self.samples)  # `weights` may have undone an initialisation from data, as in ActNorm
        with torch.enable_grad(), self.use_tensors({}):
            loss = self.probe(is_training=True)
            if not loss.requires_grad or all(tensor is None for tensor in self.gradient(loss).values()):
                raise ValueError(
                    "loss: expected a tensor that depends on the parameters of its first argument; it must call that "
                    "module, and must not use item(), detach() or no_grad()"
                )

    def loss(self, inputs: Tensor | None, targets: Tensor | None, _ids: Tensor | None) -> Tensor:
        """Return the training loss of a batch."""
        results = self._call_loss(inputs, targets, is_training=True)
        if self.term_counter is None or inputs is None:
            return results["loss"]
        return scale_gradient(results["loss"], results[_COUNT].item() / (len(inputs) * self.term_counter.mean))

    def batch_loss(self, batch: list[Tensor]) -> Tensor:
        """Return the training loss of one of `stacked_batches`."""
        if self.term_counter is not None:
            raise ValueError("the terms of stacked batches cannot be counted")
        return self._loss_values(batch, is_training=True)["loss"]

    def stacked_batches(self, inputs: Tensor | None, targets: Tensor | None, _ids: Tensor) -> list[Tensor]:
        """Return the batches of several ranks, which are read as one."""
        assert inputs is not None
        assert targets is not None
        columns = self.batch(inputs.flatten(0, 1), targets.flatten(0, 1))
        return [column.unflatten(0, (-1, inputs.shape[1])) for column in columns]

    def user_functions(self) -> list[Any]:
        """Return the loss."""
        return [self._loss]

    def evaluated_loss(self, ids: np.ndarray) -> float:
        """Return the loss of the training samples `ids` in an evaluation."""
        return float(self._evaluate_batch(*self.read_rows(ids))["loss"].item())

    def scores(self, inputs: Tensor, targets: Tensor, first: int) -> Tensors:
        """Return the values and the count of each batch in an evaluation, as a row; `first` numbers the first batch."""
        from psgdsim.base.randomness.global_rng import seed_all

        rows = []
        for number, batch in enumerate(zip(inputs.split(self.rows), targets.split(self.rows), strict=True), first):
            seed_all(rng.derive(self.problem.seed, "evaluation", number) % 2**32)
            results = self._evaluate_batch(*batch)
            count = results.pop(_COUNT, torch.zeros(()))
            if results.keys() != {"loss", *self.goals}:
                raise ValueError(f"loss: expected the keys {['loss', *self.goals]} for every batch; got {[*results]}")
            rows.append([*(results[name].item() for name in ("loss", *self.goals)), count.item()])
        return {".scores": torch.tensor(rows, dtype=torch.float64)}

    def _evaluate_batch(self, inputs: Tensor, targets: Tensor) -> Tensors:
        buffers = self._non_lazy_buffers() if self._needs_training else []
        with torch.set_grad_enabled(self._needs_gradients), swap_data(buffers, torch.clone):
            return self._call_loss(inputs, targets, is_training=self._needs_training, has_metrics=True)

    def split_scores(self, tensors: Tensors) -> Tensors:
        """Return the values of the user's `evaluate` for the samples of a split, as a row."""
        worker, names = self._scored_worker(tensors) if self.is_personal else None, self.metric_names
        results = self._evaluate_split(tensors[".inputs"], tensors[".targets"], int(tensors[".samples"]), worker)
        if results.keys() != set(names):
            raise ValueError(f"evaluate: expected the keys {names} in every call; got {[*results]}")
        return {".scores": torch.tensor([results[name] for name in names], dtype=torch.float64)}

    def _scored_worker(self, tensors: Tensors) -> EvaluatedWorker:
        state, broadcast = (unpack_state(to_numpy(tensors[key]), self.device) for key in (WORKER_STATE, BROADCAST))
        return EvaluatedWorker(int(tensors[".rank"]), int(tensors[".world_size"]), state, broadcast)

    def _evaluate_split(
        self, inputs: Tensor, targets: Tensor, num_samples: int, worker: EvaluatedWorker | None
    ) -> dict[str, float]:
        assert self.evaluate is not None
        parts = np.split(np.arange(len(inputs)), range(self.rows, len(inputs), self.rows))
        batches = Batches(parts, lambda ids: self.batch(inputs[ids], targets[ids]), num_samples)
        with lend_module(self.module, is_training=False):
            results = self.evaluate(self.module, batches, *([worker] if self.is_personal else []))
        if not isinstance(results, Mapping):
            got = "None" if results is None else f"a {type(results).__name__}"
            raise ValueError(f"evaluate: expected it to return a dict, such as {{'accuracy': 0.9}}; got {got}")
        return {name: to_scalar_tensor("evaluate", name, value).item() for name, value in results.items()}

    @property
    def metric_names(self) -> list[str]:
        """The names of an evaluation's values."""
        return ["loss", *self.goals] if self.reports_loss else [*self.goals]

    def _call_loss(self, inputs: Tensor, targets: Tensor, *, is_training: bool, has_metrics: bool = False) -> Tensors:
        batch = self.batch(inputs, targets)
        # The loss may take its labels out of the batch.
        count = {}
        if self.term_counter is not None:
            count[_COUNT] = torch.tensor(self.term_counter.count_batch(batch), dtype=torch.float64)
        return self._loss_values(batch, is_training=is_training, has_metrics=has_metrics) | count

    def _loss_values(self, batch: Any, *, is_training: bool, has_metrics: bool = False) -> Tensors:
        results = self.loss_of_batch(batch, is_training=is_training)
        if not isinstance(results, Mapping | torch.Tensor) or (isinstance(results, Mapping) and "loss" not in results):
            got = f"the keys {[*results]}" if isinstance(results, Mapping) else f"a {type(results).__name__}"
            raise ValueError(f"loss: expected it to return a tensor, or a dict with 'loss' and metrics; got {got}")
        values = results if isinstance(results, Mapping) else {"loss": results}
        return {name: to_scalar_tensor("loss", name, values[name]) for name in (values if has_metrics else ["loss"])}

    def loss_of_batch(self, batch: Any, *, is_training: bool) -> Any:
        """Call the user's loss; an evaluation stays in eval mode even if the loss calls `train()`."""
        self.set_mode(is_training=is_training)
        if is_training or not self._calls_train:
            return self._loss(self.module, batch)
        vars(self.module)["train"] = lambda mode=True: self.module  # noqa: ARG005
        try:
            return self._loss(self.module, batch)
        finally:
            del vars(self.module)["train"]

    def evaluated_batch_loss(self, batch: Any) -> Tensor:
        """Return the loss of a batch in an evaluation."""
        buffers = self._non_lazy_buffers() if self._needs_training else []
        with torch.set_grad_enabled(self._needs_gradients), swap_data(buffers, torch.clone):
            results = self.loss_of_batch(batch, is_training=self._needs_training)
        return (results["loss"] if isinstance(results, Mapping) else results).detach()

    def batch(self, inputs: Tensor, targets: Tensor) -> Any:
        """Convert rows of the data to the batch that the user's code gets."""
        problem = self.problem
        if problem.reader is None or not problem.has_batches:
            if problem.has_masks:  # as PyTorch's embeddings and cross-entropy expect them
                inputs, targets = inputs.clamp(min=0), targets.masked_fill(targets < 0, IGNORE_INDEX)
            inputs = self.convert_batch(inputs)
            return [channels_first(inputs) if problem.has_images else inputs, self.convert_batch(targets)]
        batch = problem.reader.read(to_numpy(inputs))
        return batch if self.device.type == "cpu" else devices.move_to_device(batch, self.device)


def _is_lazy(tensor: Tensor) -> bool:
    return bool(torch.nn.parameter.is_lazy(tensor))


def make_user_loss(network: UserLossNetwork, host: HostExecutor) -> UserLoss:
    """Return the evaluation of a network, which needs no jax program."""
    if network.evaluate is not None:
        return _make_split_evaluation(network, host)
    rows, names = network.rows, network.metric_names

    def scores(params: Any, inputs: Any, targets: Any, num_samples: int) -> dict[str, Any]:
        num = rows * math.ceil(_rows_per_call(inputs) / rows)
        arrays = {name: read_only(array) for name, array in params.items()}
        results, calls = np.empty((math.ceil(len(inputs) / rows), len(names) + 1)), []
        for at in range(0, len(inputs), num):
            batches = {".inputs": inputs[at : at + num], ".targets": targets[at : at + num], ".first": at // rows}
            arguments = arrays | {name: read_only(array) for name, array in (batches | {".seed": at}).items()}
            calls.append(HostCall("scores", arguments, {".scores": results[at // rows : (at + num) // rows]}))
        host.run(calls)
        results, counts = results[:, :-1], results[:, -1]
        terms = {}
        if counts.any():
            results[:] = np.average(results[counts > 0], axis=0, weights=counts[counts > 0])
            terms[TERMS_KEY] = np.full(len(inputs), counts.sum() / num_samples)
        return dict(zip(names, results.repeat(rows, axis=0)[: len(inputs)].T, strict=True)) | terms

    return UserLoss(network.goals, rows, scores, needs_full_batches=network.needs_full_batches)


def _rows_per_call(inputs: Any) -> int:
    """Return how many samples one call scores; it does so batch by batch, and only copies the inputs whole."""
    fitting = MAX_CALL_NBYTES // max(1, inputs[:1].nbytes)
    return max(EVAL_ROWS_PER_CALL, min(len(inputs) // NUM_EVALUATION_CALLS, fitting))


def _make_split_evaluation(network: UserLossNetwork, host: HostExecutor) -> UserLoss:
    names = network.metric_names

    def scores(params: Any, inputs: Any, targets: Any, num_samples: int) -> dict[str, Any]:
        results = np.empty(len(names))
        if names and len(inputs):
            arguments = params | {".inputs": inputs, ".targets": targets, ".samples": num_samples, ".seed": 0}
            call_inputs = {name: read_only(array) for name, array in arguments.items()}
            host.run([HostCall(SPLIT_SCORES, call_inputs, {".scores": results})])
        return {name: np.full(len(inputs), value) for name, value in zip(names, results, strict=True)}

    return UserLoss(
        network.goals,
        network.rows,
        scores,
        is_whole=True,
        has_loss=network.reports_loss,
        is_personal=network.is_personal,
    )
