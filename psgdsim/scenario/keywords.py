"""Advice on a keyword argument or a flag that does not exist, from the vocabulary of scenarios."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Collection
from functools import wraps
from typing import Any, NamedTuple, ParamSpec, TypeVar

from psgdsim.base.errors import closest_name, correct_typo
from psgdsim.base.parts.aliases import AliasError, AliasInput, RejectedAlias
from psgdsim.scenario.reading.advice import format_key_refusal, kinds_with_keys, short_yaml
from psgdsim.scenario.reading.keys import keys_of_section, schema_at_path
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.yaml.writer import to_builtin_types

_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result")

_FLAG = re.compile(r"(?<!\S)--([a-z-]+)")


class KeyMeaning(NamedTuple):
    """What a name means in a scenario: the `key` to override, or else the reason why a scenario would refuse it."""

    key: str = ""
    refusal: str = ""


def meaning_in_scenarios(name: str, value: object = None) -> KeyMeaning:
    """Return what a name means at the top of a scenario, or else in one of its sections and parts.

    Example:
        >>> [meaning_in_scenarios(name, 2).key for name in ("workers", "lr", "redundancy", "colour")]
        ['world_size', 'optimizer.learning_rate', 'strategy.redundancy', '']
    """
    meaning = keys_of_section(Scenario).meaning_of(name)
    if callable(meaning):
        try:
            meaning(AliasInput(value, {}, {}, is_override=True))
        except AliasError as error:
            meaning = error.args[0]
            if meaning.is_exact and (key := _nested_key(name)):  # its line would replace the caller's whole part
                return KeyMeaning(key)
    if isinstance(meaning, RejectedAlias):
        return KeyMeaning(refusal=format_key_refusal(meaning, value))
    if meaning is None:
        return KeyMeaning(_nested_key(name))
    return KeyMeaning(meaning if isinstance(meaning, str) else name)  # an override translates the other names itself


def _nested_key(name: str) -> str:
    """Return the first key of a section or a part that has this name, with its path; empty if there is none."""
    slots = keys_of_section(Scenario).slots
    for outer, slot in slots.items():
        if slot.collection is None and (
            name in schema_at_path((outer,), {}).slots or kinds_with_keys([name], slot.family)
        ):
            return f"{outer}.{name}"
    return correct_typo(name, slots) or ""


def option_in_refusal(meaning: KeyMeaning, options: Collection[str]) -> str | None:
    """Return the option that a refusal points to, as that of `output_dir` points to `--out`."""
    flags = (flag.replace("-", "_") for flag in _FLAG.findall(meaning.refusal))
    return next((flag for flag in flags if flag in options), None)


def explains_keywords(function: Callable[_Arguments, _Result]) -> Callable[_Arguments, _Result]:
    """Return a public function whose `TypeError` for an unknown keyword says what to write."""
    parameters = inspect.signature(function).parameters
    keywords = [name for name, parameter in parameters.items() if parameter.kind is not parameter.VAR_POSITIONAL]

    @wraps(function)
    def checked(*arguments: _Arguments.args, **given: _Arguments.kwargs) -> _Result:
        for name, value in given.items():
            if name not in keywords:
                is_column = name == "target" and "data" in given and isinstance(value, str)
                advice = f"write data=(frame, {value!r})" if is_column else _keyword_advice(name, value, keywords)
                raise TypeError(f"{function.__name__}() got an unexpected keyword argument {name!r}; {advice}")
        return function(*arguments, **given)

    return checked


def _keyword_advice(name: str, value: Any, keywords: list[str]) -> str:
    plain = to_builtin_types(value)
    shown = repr(plain) if short_yaml(plain) != "..." else "..."
    meaning = meaning_in_scenarios(name, plain)
    if name == "scenario" and "source" in keywords:
        return "the scenario is the first argument"
    if keyword := correct_typo(name, keywords):
        return f"write {keyword}={shown}"
    if keyword := option_in_refusal(meaning, keywords):
        return f"write {keyword}={'...' if isinstance(plain, bool) else shown}"  # `verbose=False` is `quiet=True`
    if "overrides" in keywords and meaning.key:
        several = next((keyword for keyword in ("grid", "over") if keyword in keywords), None)
        argument = several if several and isinstance(plain, list) else "overrides"
        return f"write {argument}={{{meaning.key!r}: {shown}}}"
    valid = f"valid: {', '.join(keywords)}"
    if "overrides" in keywords and meaning.refusal:
        return f"in a scenario, {meaning.refusal} ({valid})"
    similar = [keyword for keyword in keywords if _is_part_of(keyword, name)]
    return f"did you mean {similar[0]}={shown}? ({valid})" if len(similar) == 1 else valid


def _is_part_of(keyword: str, name: str) -> bool:
    """Whether a name contains a keyword, as `target_accuracy` does `target`, and `groupby` does `by`."""
    return len(keyword) > 1 and (name.endswith(keyword) or closest_name(keyword, [name]) is not None)
