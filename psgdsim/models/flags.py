"""Find the training flags of flax, equinox and haiku modules, and check that training mode takes effect.

These libraries have no standard name for the flag, so psgdsim guesses from the common names and reports the guess.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.layout import Layout
from psgdsim.base.lazy import jax
from psgdsim.base.output.diagnostics import with_code
from psgdsim.base.types import Array, Key, Params
from psgdsim.base.xla.jaxprs import ends_in_probabilities

_TRUE_IN_TRAINING: Final = "train training is_train is_training in_training train_mode training_mode enable_dropout"
_FALSE_IN_TRAINING: Final = (
    "deterministic is_deterministic use_running_average use_running_stats inference is_inference inference_mode "
    "eval is_eval eval_mode test is_test testing is_testing test_mode"
)
TRAINING_FLAGS: Final = dict.fromkeys(_TRUE_IN_TRAINING.split(), True) | dict.fromkeys(
    _FALSE_IN_TRAINING.split(), False
)
"""The common names of the training flag, and each flag's value in training."""

_LIBRARIES: Final = ("flax.", "equinox.")
_DROPOUT_ATTRIBUTES: Final = ("rate", "p", "dropout_rate")
"""The attributes in which the libraries' layers hold a dropout rate."""

_ADVICE: Final = "call the module's training flag `train`, and pass it on to its layers"


class ModuleDescription(NamedTuple):
    """The parts of a module that tell training from evaluation.

    Attributes:
        arguments: the default arguments of the module's call.
        fields: the values of the fields that psgdsim can set.
        layers: all contained modules.
        layout: the layout of the module's arrays.
    """

    arguments: Mapping[str, Any]
    fields: Mapping[str, Any]
    layers: Iterable[Any] = ()
    layout: Layout = Layout()


class CheckedModuleCall:
    """The function that calls a module, with the array layout, and notes, warnings and refusals as in `Setup`.

    Attributes:
        gives_probabilities: whether the module ends in a softmax or in sigmoids, in training (at True) and in
            evaluation (at False).
    """

    def __init__(
        self,
        call: Callable[..., Any],
        layout: Layout,
        notes: list[str],
        warnings: Iterable[str],
        refusals: list[str],
        gives_probabilities: Mapping[bool, bool],
    ) -> None:
        self._call, self.layout = call, layout
        self.gives_probabilities = gives_probabilities
        self.notes, self.warnings, self.refusals = tuple(notes), tuple(warnings), tuple(refusals)

    def __call__(self, *arguments: Any) -> Any:
        """Call the module."""
        return self._call(*arguments)


def argument_defaults(function: Callable[..., Any]) -> dict[str, Any]:
    """Return the default of each argument of a function; None for arguments without a default."""
    parameters = inspect.signature(function).parameters
    return {name: None if param.default is param.empty else param.default for name, param in parameters.items()}


def flag_values(values: Mapping[str, Any], key: Key) -> dict[str, bool]:
    """Return the training flags among `values`, set for training, or for evaluation if `key` is None."""
    names = (name for name, value in values.items() if name in TRAINING_FLAGS and _may_be_flag(value))
    return {name: TRAINING_FLAGS[name] == (key is not None) for name in names}


def _may_be_flag(value: Any) -> bool:
    return value is None or (isinstance(value, int) and value in (0, 1))


def is_user_defined(module: Any) -> bool:
    """Whether a module's class is the user's, not a library's."""
    return not type(module).__module__.startswith(_LIBRARIES)


def user_fields(modules: Iterable[Any]) -> dict[str, Any]:
    """Return the public attributes of the user's modules."""
    user_modules = filter(is_user_defined, modules)
    return {name: value for module in user_modules for name, value in vars(module).items() if name[0] != "_"}


def set_flag_fields(modules: Iterable[Any], key: Key) -> None:
    """Set the training flags among the attributes of the user's modules, in place."""
    for module in filter(is_user_defined, modules):
        vars(module).update(flag_values(vars(module), key))


def check_training_mode(
    call: Callable[..., Any], survey: ModuleDescription, params: Params, state: Any, inputs: Array, key: Key
) -> tuple[CheckedModuleCall, Any]:
    """Trace training and evaluation; return the call with its notes and warnings, and the shape of the outputs."""
    unchanged: list[str] = []

    def step(params: Params, state: Any, inputs: Array, key: Key) -> Any:
        before = trees.named_leaves(state)
        outputs, after = call(params, state, inputs, key)
        returned = set(map(id, jax.tree.leaves(after)))
        unchanged.extend(name for name, leaf in before if id(leaf) in returned)
        return outputs

    traced, outputs = jax.make_jaxpr(step, return_shape=True)(params, state, inputs, key)
    evaluation = jax.make_jaxpr(lambda inputs, params, state: call(params, state, inputs, None))(inputs, params, state)
    guessed = flag_values(survey.fields, key) | flag_values(survey.arguments, key)
    notes = [
        f"`{name}` is taken for a training flag: {value} in training, else {not value}"
        for name, value in guessed.items()
    ]
    warnings = [*(() if guessed else _unknown_flag_warnings(survey)), *_eval_mode_warnings(evaluation.jaxpr)]
    refusals: list[str] = []
    # A module that has a known flag may leave layers in eval mode on purpose, as in fine-tuning.
    mistakes = warnings if guessed else refusals
    if unchanged:
        arrays = f"{unchanged[0]} and {len(unchanged) - 1} more" if len(unchanged) > 1 else unchanged[0]
        if _has_running_means(survey, unchanged):
            mistakes.append(f"training never changes the state {arrays}; {_ADVICE}")
        else:
            warnings.append(f"training never changes the state {arrays}; unless it is meant to be constant, {_ADVICE}")
    if any(map(_has_dropout, survey.layers)) and not _is_random(traced):
        mistakes.append(f"training never switches dropout on; {_ADVICE}")
    gives_probabilities = {True: ends_in_probabilities(traced.jaxpr), False: ends_in_probabilities(evaluation.jaxpr)}
    checked = CheckedModuleCall(
        call, survey.layout, notes, with_code("training-flags", warnings), refusals, gives_probabilities
    )
    return checked, outputs


def _has_running_means(survey: ModuleDescription, state_names: Iterable[str]) -> bool:
    has_layer = any(type(layer).__name__ == "BatchNorm" for layer in survey.layers)
    return has_layer or any("mean" in name for name in state_names)


def _unknown_flag_warnings(survey: ModuleDescription) -> Iterator[str]:
    """Warn of the booleans that may be training flags; most fields, such as `use_bias`, only choose an architecture."""
    fields = {name: value for name, value in survey.fields.items() if not name.startswith(("use_", "has_"))}
    values = {**fields, **survey.arguments}
    suspects = [
        f"{name}={value}" for name, value in values.items() if isinstance(value, bool) and name not in TRAINING_FLAGS
    ]
    if suspects:
        yield f"training and evaluation both use {', '.join(suspects)}; if that is a training flag, call it `train`"


def _eval_mode_warnings(traced: Any) -> Iterator[str]:
    """Warn if, in evaluation, the state depends on the samples or the outputs on random numbers."""
    from jax.interpreters.partial_eval import dce_jaxpr

    is_state = [number > 0 for number in range(len(traced.outvars))]
    if dce_jaxpr(traced, is_state)[1][0]:
        yield f"evaluation updates the state too, as batch normalisation does in training mode; {_ADVICE}"
    if _is_random(dce_jaxpr(traced, [not flag for flag in is_state])[0]):
        yield f"evaluation draws random numbers, with a fixed key; if that is dropout, {_ADVICE}"


def _has_dropout(layer: Any) -> bool:
    rates = [] if is_user_defined(layer) else [vars(layer).get(name) for name in _DROPOUT_ATTRIBUTES]
    return any(isinstance(rate, float) and 0 < rate < 1 for rate in rates)


def _is_random(traced: Any) -> bool:
    """Whether a jaxpr, or any nested jaxpr, draws random numbers."""
    for equation in getattr(traced, "eqns", ()):
        if equation.primitive.name == "random_bits" or any(map(_is_random, jax.tree.leaves(equation.params))):
            return True
    return False
