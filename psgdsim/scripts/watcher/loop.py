"""The detection of a script's training loop from its forward passes, backward passes and optimizers.

An optimizer's update ends with its `step`. A manual update lasts until the next forward pass, and counts as a separate
step as long as no optimizer has stepped.
"""

from __future__ import annotations

from collections.abc import Iterator, Sized
from contextlib import contextmanager
from typing import Any, Final

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook
from torch.utils._pytree import tree_leaves

from psgdsim.scripts.watcher.costs import tensors_in
from psgdsim.scripts.watcher.dispatch import Watch, is_forward
from psgdsim.scripts.watcher.lines import is_called_by
from psgdsim.scripts.watcher.patches import Wrapper, around
from psgdsim.scripts.watcher.reporter import Reporter
from psgdsim.scripts.watcher.steps import Steps
from psgdsim.scripts.watcher.updates import Update, leaves_of

WITHOUT_OPTIMIZER: Final = "where it has no optimizer, a step ends once it has used the gradients or has communicated"
IDLE_OPTIMIZER: Final = "where its optimizer never steps, a step ends once the parameters have changed after backward"
NEW_OPTIMIZER: Final = "a new optimizer takes over after some steps; the steps of both are one run"

MAX_DOUBTFUL: Final = 32
"""The most manual updates, such as SAM's perturbations, that can count as part of an optimizer's first step."""

_BY_HAND: Final = "by hand"


class Loop:
    """Watches all modules, backward passes and optimizers, and tells `Steps` what they mean."""

    def __init__(self, watch: Watch, reporter: Reporter) -> None:
        self._watch = watch
        self._reporter = reporter
        self._steps = Steps(watch, reporter)
        self._model: torch.nn.Module | None = None  # the first module that was called after an optimizer was made
        self._update: Update | None = None  # for a manual update before the next forward pass
        self._is_set_up = False
        self._has_forward = False
        self._has_optimizer = False
        self._idle: list[torch.optim.Optimizer] = []  # emptied when any optimizer steps
        self._has_stepped = False
        self._has_new_optimizer = False  # since the last step
        self._num_stepping = 0  # an optimizer may call another
        self._is_in_backward = False
        self._num_calls: int | None = None  # before the last backward pass, if there was one
        around(torch.optim.Optimizer, "__init__")(self._make_optimizer)
        around(torch.nn.Module, "__call__")(self._call_module)
        around(torch.autograd, "backward")(self._backward)
        around(torch.autograd, "grad")(self._grad)
        register_optimizer_step_pre_hook(self._before_optimizer)
        register_optimizer_step_post_hook(self._after_optimizer)
        self._expect(None)

    def finish(self, *, is_complete: bool) -> None:
        """End the last step, once the script has ended; it `is_complete` if it was not cut short."""
        steps = self._steps
        if self._update is not None and not steps.updaters and (steps.num_ended or not self._has_optimizer):
            self._update.has_begun = True  # the last gradients may be sent, and not used here
        self._end_update()
        self._expect(None)
        if self._is_doubtful and not is_complete:
            steps.take_back()
        is_server = self._num_calls is None
        has_copies = self._reporter.job.engine == "fake"  # their likeness is judged by the steps alone
        steps.finish(has_rest=is_server or (is_complete and not has_copies))
        if steps.num_reported and not self._has_stepped:
            self._reporter.note(IDLE_OPTIMIZER if self._has_optimizer else WITHOUT_OPTIMIZER)

    # --- forward passes -------------------------------------------------------------------------------------------

    def _call_module(self, original: Wrapper, module: torch.nn.Module, /, *args: Any, **kwargs: Any) -> Any:
        if self._update is not None and next(module.parameters(), None) is not None:  # a metric has none
            self._end_update()
            if self._steps.updaters or self._has_optimizer:  # otherwise the gradients may be used later
                self._expect(None)
        if self._model is None and torch.is_grad_enabled():
            self._begin()
            self._model = module
            self._expect(self._update)
        if module is self._model and torch.is_grad_enabled() and not self._is_in_backward:
            batches = (each for each in tree_leaves((args, kwargs)) if isinstance(each, torch.Tensor) and each.ndim)
            self._steps.samples += next((int(batch.shape[0]) for batch in batches), 0)
        return original(module, *args, **kwargs)

    def _see(self, op: Any, args: Any, kwargs: Any) -> None:
        """Check an operation for a manual update, or for a forward pass of a script without modules."""
        if self._model is None and not self._is_in_backward and is_forward(op, args):
            if not self._has_forward:
                self._has_forward = True
                self._begin()
            self._end_update()
        if self._update is not None:
            self._end_sending(self._update)
            self._update.see(op, args, kwargs)

    def _begin(self) -> None:
        """Count all entries so far as set-up, unless there has been a gradient."""
        if not self._is_set_up:
            self._steps.begin()

    # --- backward passes ------------------------------------------------------------------------------------------

    def _backward(self, original: Wrapper, tensors: Any, grad_tensors: Any = None, *args: Any, **kwargs: Any) -> Any:
        if self._is_in_backward:
            return original(tensors, grad_tensors, *args, **kwargs)
        leaves = [] if self._has_optimizer else [*leaves_of(tensors)]
        with self._differentiating(tensors, grad_tensors):
            result = original(tensors, grad_tensors, *args, **kwargs)
        if not self._has_optimizer:
            self._expect_use(leaves, [each.grad for each in leaves])
        elif self._idle:
            self._expect(Update(_parameters_of(self._idle)))
        return result

    def _grad(self, original: Wrapper, outputs: Any, inputs: Any, *args: Any, **kwargs: Any) -> Any:
        """Take `autograd.grad` for `backward`, unless it is part of a loss or the script has an optimizer."""
        given = dict(zip(("grad_outputs", "retain_graph", "create_graph"), args, strict=False)) | kwargs
        if self._has_optimizer or self._is_in_backward or given.get("create_graph"):
            return original(outputs, inputs, *args, **kwargs)
        parameters = inputs if isinstance(inputs, Sized) else tuple(inputs)  # `parameters()` can be read only once
        with self._differentiating(outputs, given.get("grad_outputs")):
            gradients = original(outputs, parameters, *args, **kwargs)
        self._expect_use(tensors_in([parameters], []), tree_leaves(gradients))
        return gradients

    @contextmanager
    def _differentiating(self, tensors: Any, slopes: Any) -> Iterator[None]:
        self._is_set_up = True
        self._end_update()
        self._expect(None)
        if not self._has_stepped:
            self._steps.end()
            if not self._is_doubtful:
                self._steps.report()
        self._num_calls = self._watch.num_calls
        self._steps.losses.add(tensors, slopes, is_averaged=is_called_by("torch.distributed.pipelining"))
        was_fused = self._watch.is_fused  # an optimizer's closure may call it
        self._watch.is_fused = False
        self._is_in_backward = True
        try:
            yield
        finally:
            self._is_in_backward = False
            self._watch.is_fused = was_fused

    # --- optimizers -----------------------------------------------------------------------------------------------

    def _make_optimizer(
        self, original: Wrapper, optimizer: torch.optim.Optimizer, /, *args: Any, **kwargs: Any
    ) -> None:
        original(optimizer, *args, **kwargs)
        if not self._has_stepped:
            self._idle.append(optimizer)
        if not (self._has_optimizer or self._steps.num_reported):  # a gradient so far was a trial, and no step
            self._is_set_up = False
            self._steps.take_back()
            self._steps.losses.take()
            self._update = None
        self._has_optimizer = self._has_new_optimizer = True
        self._has_forward = False
        self._model = None  # it may be for a new one
        self._expect(self._update)
        self._begin()

    def _before_optimizer(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        if not self._num_stepping:
            self._end_update()
            self._expect(None)
            if not self._has_stepped:
                self._steps.take_back()
            self._has_stepped = True
            self._idle = []
            is_replaced = self._has_new_optimizer and self._steps.losses.has_any  # a client makes one for each round
            if is_replaced and self._steps.updaters:
                self._reporter.note(NEW_OPTIMIZER)
            if is_replaced or id(optimizer) in self._steps.updaters:
                self._steps.end()
            self._steps.report()
        self._num_stepping += 1
        self._watch.is_fused = type(optimizer).__module__.startswith("torch.optim")

    def _after_optimizer(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        self._num_stepping -= 1
        self._watch.is_fused = False
        if self._num_stepping:
            return
        self._is_set_up = True
        self._has_new_optimizer = False
        update = Update(_parameters_of([optimizer]))
        self._finish_device(update)
        self._steps.add_update(id(optimizer))
        self._expect(update)

    # --- updates by hand ------------------------------------------------------------------------------------------

    @property
    def _is_doubtful(self) -> bool:
        """Whether the steps so far may yet turn out to be parts of an optimizer's first."""
        limit = min(MAX_DOUBTFUL, self._reporter.job.max_steps or MAX_DOUBTFUL)
        return self._has_optimizer and not self._has_stepped and self._steps.num_ended < limit

    def _expect(self, update: Update | None) -> None:
        """Replace the update detector, and observe single operations only while that is needed."""
        self._update = update
        self._steps.has_gradient = update is not None and not self._has_optimizer
        self._watch.observer = self._see if update is not None or self._model is None else None

    def _expect_use(self, parameters: list[torch.Tensor], gradients: list[Any]) -> None:
        update = Update(parameters, tensors_in(gradients, []))
        update.has_begun = not update.has_gradients
        self._expect(update)

    def _end_update(self) -> None:
        """Extend the step to now if the script has made a manual update."""
        if self._update is None:
            return
        self._end_sending(self._update)
        has_sent = not (self._has_optimizer or self._steps.updaters) and self._watch.num_calls != self._num_calls
        if not (self._update.take() or has_sent):
            return
        self._finish_device(self._update)
        if self._steps.updaters:
            self._steps.extend()
        else:
            self._steps.add_update(_BY_HAND)

    def _end_sending(self, update: Update) -> None:
        """Extend the step to now if the script has just sent its result, as a client uploads its model."""
        if update.has_just_sent and self._steps.updaters:
            self._steps.extend()

    def _finish_device(self, update: Update) -> None:
        """Wait for the queued work of the parameters' device, and record the device's name."""
        for device in (each.device for each in update.parameters[:1]):
            self._reporter.news.device = device.type
            if device.type == "cuda":
                torch.cuda.synchronize(device)
                self._reporter.news.device = f"gpu {device.index} ({torch.cuda.get_device_name(device)})"


def _parameters_of(optimizers: list[torch.optim.Optimizer]) -> list[torch.Tensor]:
    return [each for optimizer in optimizers for group in optimizer.param_groups for each in group["params"]]
