"""The steps of a script, found by its optimizers, with their losses, samples and metrics.

A step may have several optimizers, as that of a GAN or of DiLoCo has. So it is known to be over only when one of them
steps again; it has then ended with the last one before.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook
from torch.utils._pytree import tree_leaves

from psgdsim.scripts import metrics
from psgdsim.scripts.messages import Ending
from psgdsim.scripts.record import Logged, Number, Step, as_number
from psgdsim.scripts.watcher.dispatch import Watch
from psgdsim.scripts.watcher.lines import current_place, is_called_by
from psgdsim.scripts.watcher.patches import Wrapper, around
from psgdsim.scripts.watcher.reporter import Refusal, Reporter
from psgdsim.scripts.watcher.values import Losses, number_of

WITHOUT_OPTIMIZER: Final = "the script has no torch.optim.Optimizer, so each call of backward ends a step"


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
        self._has_optimizer = False
        self._has_gradient = False
        self._has_stopped = False
        self._num_stepping = 0  # an optimizer may call another
        self._num_backward = 0  # so may a backward pass
        self._samples = 0
        self._stepped: list[int] = []  # the identities of the optimizers in the current step
        self._current = Step(0, 0.0, [])  # as far as its last optimizer's step
        self._end = 0  # the number of its entries until then

    def install(self) -> None:
        """Watch all optimizers, backward passes and modules, and `psgdsim.log`."""
        around(torch.optim.Optimizer, "__init__")(self._make_optimizer)
        around(torch.nn.Module, "__call__")(self._call_module)
        around(torch.autograd, "backward")(self._backward)
        register_optimizer_step_pre_hook(self._before_optimizer)
        register_optimizer_step_post_hook(self._after_optimizer)
        metrics.listeners.append(self._log)

    # --- the beginning of the first step --------------------------------------------------------------------------

    def _make_optimizer(self, original: Wrapper, *args: Any, **kwargs: Any) -> None:
        original(*args, **kwargs)
        if not (self._has_optimizer or self._num_ended):  # a gradient so far was a trial, and no step
            self._has_gradient = False
            self._stepped = []
            self._current = Step(0, 0.0, [])
        self._has_optimizer = True
        self._begin(None)

    def _call_module(self, original: Wrapper, module: torch.nn.Module, /, *args: Any, **kwargs: Any) -> Any:
        if self._model is None and torch.is_grad_enabled():
            self._begin(module)
        if module is self._model and torch.is_grad_enabled() and not self._num_backward:
            batches = (each for each in tree_leaves((args, kwargs)) if isinstance(each, torch.Tensor) and each.ndim)
            self._samples += next((int(batch.shape[0]) for batch in batches), 0)
        return original(module, *args, **kwargs)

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

    # --- gradients and updates ------------------------------------------------------------------------------------

    def _backward(self, original: Wrapper, tensors: Any, grad_tensors: Any = None, *args: Any, **kwargs: Any) -> Any:
        is_outermost = not self._num_backward
        is_step = is_outermost and not self._has_optimizer
        self._has_gradient = True
        if is_step:
            self._open(id(self))
        if is_outermost:
            self._losses.add(tensors, grad_tensors, is_averaged=is_called_by("torch.distributed.pipelining"))
        with self._in_backward():
            result = original(tensors, grad_tensors, *args, **kwargs)
        if is_step:
            self._close(id(self))
        return result

    @contextmanager
    def _in_backward(self) -> Iterator[None]:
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
            self._open(id(optimizer))
        self._num_stepping += 1
        self._watch.is_fused = type(optimizer).__module__.startswith("torch.optim")

    def _after_optimizer(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        self._num_stepping -= 1
        self._watch.is_fused = False
        if self._num_stepping:
            return
        for parameter in [each for group in optimizer.param_groups[:1] for each in group["params"][:1]]:
            self._reporter.news.device = _finish_on(parameter.device)
        self._has_gradient = True
        self._close(id(optimizer))

    # --- the end of a step ----------------------------------------------------------------------------------------

    def _open(self, optimizer: int) -> None:
        """Before an optimizer steps again, end the step that it has taken part in; stop if that was the last."""
        if self._has_stopped:  # the script has caught that, and trains on
            self._reporter.send(Ending("stopped"))
            os._exit(0)
        if optimizer not in self._stepped:
            return
        self.finish()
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
        step.time = round(time.perf_counter() - self._began, 7)
        self._end = self._watch.lanes.position()

    def finish(self) -> None:
        """End the current step, if an optimizer has stepped in it."""
        if not self._stepped:
            return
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
            self._reporter.news.logged.append(Logged(self._num_ended + bool(self._stepped), numbers))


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
