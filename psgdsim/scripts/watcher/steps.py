"""The steps of a script, found by its optimizers, with their losses, samples and metrics.

A step may have several optimizers, as that of a GAN or of DiLoCo has. So it is known to be over only when one of them
steps again; it has then ended with the last one before. An update by hand lasts until the next forward pass.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Mapping, Sized
from contextlib import contextmanager
from typing import Any, Final

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook
from torch.utils._pytree import tree_leaves

from psgdsim.scripts import metrics
from psgdsim.scripts.messages import Ending
from psgdsim.scripts.record import Logged, Number, Step, as_number
from psgdsim.scripts.watcher.costs import tensors_in
from psgdsim.scripts.watcher.dispatch import Watch, is_forward
from psgdsim.scripts.watcher.lines import current_place, is_called_by
from psgdsim.scripts.watcher.patches import Wrapper, around
from psgdsim.scripts.watcher.reporter import Refusal, Reporter
from psgdsim.scripts.watcher.updates import Update, leaves_of
from psgdsim.scripts.watcher.values import Losses, number_of

WITHOUT_OPTIMIZER: Final = (
    "the script has no torch.optim.Optimizer, so a step ends each time that it has used gradients, or has communicated"
)


class Stop(SystemExit):
    """Ends a script that has made enough steps, as `sys.exit(0)` would."""


class Steps:
    """Divides a rank's entries into steps, and reports each."""

    def __init__(self, watch: Watch, reporter: Reporter) -> None:
        self._watch = watch
        self._reporter = reporter
        self._losses = Losses()
        self._num_ended = 0
        self._began = time.perf_counter()
        self._model: torch.nn.Module | None = None  # the module that the first step has begun with
        self._update: Update | None = None  # from the gradients or the optimizer's step to the next forward pass
        self._has_forward = False
        self._has_optimizer = False
        self._has_gradient = False
        self._has_stopped = False
        self._num_stepping = 0  # an optimizer may call another
        self._num_backward = 0  # so may a backward pass
        self._num_calls = 0  # before the last backward pass
        self._samples = 0
        self._stepped: list[int] = []  # the identities of the optimizers in the current step
        self._current = Step(0, 0.0, [])  # as far as its last optimizer's step
        self._end = 0  # the number of its entries until then

    def install(self) -> None:
        """Watch all optimizers, backward passes and modules, and `psgdsim.log`."""
        around(torch.optim.Optimizer, "__init__")(self._make_optimizer)
        around(torch.nn.Module, "__call__")(self._call_module)
        around(torch.autograd, "backward")(self._backward)
        around(torch.autograd, "grad")(self._grad)
        register_optimizer_step_pre_hook(self._before_optimizer)
        register_optimizer_step_post_hook(self._after_optimizer)
        metrics.listeners.append(self._log)
        self._follow(None)

    # --- forward passes -------------------------------------------------------------------------------------------

    def _make_optimizer(self, original: Wrapper, *args: Any, **kwargs: Any) -> None:
        original(*args, **kwargs)
        if not (self._has_optimizer or self._num_ended):  # a gradient so far was a trial, and no step
            self._has_gradient = False
            self._stepped = []
            self._current = Step(0, 0.0, [])
            self._losses.take()
            self._follow(None)
        self._has_optimizer = True
        self._has_forward = False
        self._begin(None)

    def _call_module(self, original: Wrapper, module: torch.nn.Module, /, *args: Any, **kwargs: Any) -> Any:
        if self._update is not None and next(module.parameters(), None) is not None:
            self._end_update()
            self._follow(None if self._stepped else self._update)
        if self._model is None and torch.is_grad_enabled():
            self._begin(module)
        if module is self._model and torch.is_grad_enabled() and not self._num_backward:
            batches = (each for each in tree_leaves((args, kwargs)) if isinstance(each, torch.Tensor) and each.ndim)
            self._samples += next((int(batch.shape[0]) for batch in batches), 0)
        return original(module, *args, **kwargs)

    def _see(self, op: Any, args: Any, kwargs: Any) -> None:
        """Look for an update, and for the forward passes of a script that calls no module."""
        if self._model is None and not self._num_backward and is_forward(op, args):
            if not self._has_forward:
                self._has_forward = True
                self._begin(None)
            self._end_update()
        if self._update is not None:
            self._update.see(op, args, kwargs)

    def _follow(self, update: Update | None) -> None:
        """Replace the update that is looked for; most operations of most scripts need no look."""
        self._update = update
        self._watch.observer = self._see if update is not None or self._model is None else None

    def _begin(self, model: torch.nn.Module | None) -> None:
        """Count all so far as set-up, unless a gradient has been computed."""
        if self._has_gradient:
            return
        lanes = self._watch.lanes
        self._reporter.news.setup += lanes.take(lanes.position()).pattern
        lanes.main.restart_clocks()
        self._model = model
        self._samples = 0
        self._began = time.perf_counter()
        self._follow(None)

    # --- gradients and updates ------------------------------------------------------------------------------------

    def _backward(self, original: Wrapper, tensors: Any, grad_tensors: Any = None, *args: Any, **kwargs: Any) -> Any:
        if self._num_backward:
            return original(tensors, grad_tensors, *args, **kwargs)
        parameters = [] if self._has_optimizer else [*leaves_of(tensors)]
        with self._differentiating(tensors, grad_tensors):
            result = original(tensors, grad_tensors, *args, **kwargs)
        if not self._has_optimizer:
            update = Update(parameters, tensors_in([each.grad for each in parameters], []))
            update.has_begun = not update.has_gradients
            self._follow(update)
        return result

    def _grad(self, original: Wrapper, outputs: Any, inputs: Any, *args: Any, **kwargs: Any) -> Any:
        """Take `autograd.grad` for `backward`, unless it is part of a loss or an optimizer is in charge."""
        given = dict(zip(("grad_outputs", "retain_graph", "create_graph"), args, strict=False)) | kwargs
        if self._has_optimizer or self._num_backward or given.get("create_graph"):
            return original(outputs, inputs, *args, **kwargs)
        parameters = inputs if isinstance(inputs, Sized) else tuple(inputs)  # `parameters()` can be read only once
        with self._differentiating(outputs, given.get("grad_outputs")):
            gradients = original(outputs, parameters, *args, **kwargs)
        self._follow(Update(tensors_in([parameters], []), tensors_in(tree_leaves(gradients), [])))
        return gradients

    @contextmanager
    def _differentiating(self, tensors: Any, slopes: Any) -> Iterator[None]:
        self._has_gradient = True
        self._end_update()
        self._follow(None)
        if not self._has_optimizer:
            self._open(id(self))
        self._num_calls = self._watch.num_calls
        self._losses.add(tensors, slopes, is_averaged=is_called_by("torch.distributed.pipelining"))
        was_fused = self._watch.is_fused  # an optimizer's closure may call it
        self._watch.is_fused = False
        self._num_backward += 1
        try:
            yield
        finally:
            self._num_backward -= 1
            self._watch.is_fused = was_fused

    def _before_optimizer(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        if not self._num_stepping:
            self._end_update()
            self._follow(None)
            self._open(id(optimizer))
        self._num_stepping += 1
        self._watch.is_fused = type(optimizer).__module__.startswith("torch.optim")

    def _after_optimizer(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        self._num_stepping -= 1
        self._watch.is_fused = False
        if self._num_stepping:
            return
        parameters = [each for group in optimizer.param_groups for each in group["params"]]
        self._has_gradient = True
        self._follow(Update(parameters))
        self._close(id(optimizer))

    # --- the end of a step ----------------------------------------------------------------------------------------

    def _open(self, optimizer: int) -> None:
        """Before an optimizer steps again, end the step that it has taken part in; stop if that was the last."""
        if self._has_stopped:  # the script has caught that, and trains on
            self._reporter.send(Ending("stopped"))
            os._exit(0)
        if optimizer not in self._stepped:
            return
        self._report()
        self._reporter.send()
        self._has_stopped = self._reporter.must_stop or self._num_ended == self._reporter.job.max_steps
        if self._has_stopped:
            raise Stop(0)

    def _close(self, optimizer: int) -> None:
        step = self._current
        if not self._stepped:
            step.samples = self._samples
        self._samples = 0
        self._stepped.append(optimizer)
        step.losses.append(self._losses.take())
        self._mark_end()

    def _end_update(self) -> None:
        """Let the step last until now, if the script has updated something by hand."""
        if self._update is None:
            return
        is_updated = self._update.take()
        if self._stepped and is_updated:
            self._mark_end()
        elif not self._stepped and (is_updated or self._watch.num_calls > self._num_calls):
            self._close(id(self))

    def _mark_end(self) -> None:
        for parameter in self._update.parameters[:1] if self._update else ():
            self._reporter.news.device = _finish_on(parameter.device)
        self._current.time = round(time.perf_counter() - self._began, 7)
        self._end = self._watch.lanes.position()

    def finish(self) -> None:
        """End the last step, once the script has ended."""
        if self._update is not None and not self._stepped:  # also if it never uses its gradients
            self._update.has_begun = True
        self._end_update()
        self._follow(None)
        if self._stepped:
            self._report()

    def _report(self) -> None:
        if not self._has_optimizer:
            self._reporter.note(WITHOUT_OPTIMIZER)
        part = self._watch.lanes.take(self._end)
        step = self._current
        step.pattern = self._reporter.index_of(part.pattern)
        step.seconds = part.seconds
        if self._reporter.job.engine == "own":
            step.blocked = {line: round(seconds, 7) for line, seconds in part.blocked.items()}
        while step.losses and step.losses[-1] is None:
            step.losses.pop()
        self._reporter.news.steps.append(step)
        self._num_ended += 1
        self._stepped = []
        self._current = Step(0, 0.0, [])

    # --- metrics --------------------------------------------------------------------------------------------------

    def _log(self, values: Mapping[str, Any]) -> None:
        if self._reporter.job.engine != "fake":
            numbers = {name: _metric(name, value) for name, value in values.items() if value is not None}
            self._reporter.news.logged.append(Logged(self._num_ended + bool(self._stepped or self._update), numbers))


def _metric(name: str, value: Any) -> Number:
    try:
        return as_number(number_of(value))
    except (TypeError, ValueError, RuntimeError):
        got = f"a tensor of shape {list(value.shape)}" if hasattr(value, "shape") else repr(value)
        raise Refusal(f"{current_place()}: psgdsim.log: {name}: expected one number; got {got}") from None


def _finish_on(device: torch.device) -> str:
    """Wait until a device has computed all that it was given, and return its name."""
    if device.type != "cuda":
        return str(device.type)
    torch.cuda.synchronize(device)
    return f"gpu {device.index} ({torch.cuda.get_device_name(device)})"
