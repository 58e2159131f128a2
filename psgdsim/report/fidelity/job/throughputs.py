"""Turn measured tokens or samples per second into the times of steps."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.model import build_model, load_data

Rows = Mapping[int, Sequence[float]]
"""All measurements of each number of workers."""

_NOUNS: Final = {"tokens": "(tokens?|toks?)", "samples": "(samples|sequences|examples|images|imgs?)"}
_PER: Final = "( per | ?/ ?| )"
_PER_SECOND: Final = f"{_PER}(second|sec|s)"
_PER_WORKER: Final = f"{_PER}(gpu|device|worker|rank)"


class Throughput(NamedTuple):
    """A column of tokens or samples per second, of all workers or of each."""

    noun: Literal["tokens", "samples"]
    is_per_worker: bool

    @property
    def name(self) -> str:
        """The column's name in messages."""
        return f"{self.noun}_per_s_per_gpu" if self.is_per_worker else f"{self.noun}_per_s"

    def titles_in(self, text: str) -> tuple[str, ...]:
        """Return the column's titles that occur in a text, in lower case with spaces, as `Column` spells them."""
        end = f"({_PER_SECOND}{_PER_WORKER}|{_PER_WORKER}{_PER_SECOND})" if self.is_per_worker else _PER_SECOND
        words = re.sub(r"[ \xa0_()\[\]]+", " ", text.lower())
        found = re.finditer(f"((train|throughput)[ /])?{_NOUNS[self.noun]}{end}", words)
        return tuple({each[0] for each in found})

    def as_times(self, rates: Rows, given: Scenario) -> tuple[Rows, str]:
        """Convert rates to step times [s], and return them with a note that states the formula.

        Raises:
            ScenarioError: the scenario does not tell the samples or tokens of a step.
        """
        strategy = given.strategy.build()
        if strategy.steps.has_epochs or not strategy.is_lock_step:
            raise ScenarioError(
                f"{self.name}: expected a strategy whose step is one batch of each worker; got "
                f"{given.strategy.kind!r}: give the column step_s"
            )
        size, origin = _tokens_per_sample(self.name, given) if self.noun == "tokens" else (1.0, "")
        samples = given.global_batch_size or given.batch_size or 0
        power = (given.global_batch_size is None) - self.is_per_worker  # the exponent of the worker count
        times = {num: [samples * size * num**power / rate for rate in each] for num, each in rates.items()}
        workers = {1: " x workers", 0: "", -1: " / workers"}[power]
        return times, f"Converted: step_s = {samples:,} samples{origin}{workers} / {self.name}."


THROUGHPUTS: Final = tuple(Throughput(noun, each) for noun in ("tokens", "samples") for each in (False, True))


def _tokens_per_sample(column: str, given: Scenario) -> tuple[float, str]:
    """Return the tokens that `compute: flops` counts for a sample, and their factor in the formula."""
    compute = given.compute.build()
    if compute.tokens:
        rows = compute.rows or max(1, round(given.global_rows / given.world_size))
        size, origin = compute.tokens / rows, "compute.tokens"
    elif compute.context:
        size, origin = compute.context, "compute.context"
    else:
        size, origin = _tokens_in_data(column, given), "the data"
    return size, f" x {size:,.10g} tokens (from {origin})"


def _tokens_in_data(column: str, given: Scenario) -> int:
    dataset = load_data(given)
    facts = build_model(given, dataset).facts
    if not (facts.is_language or facts.classifies_texts):
        raise ScenarioError(
            f"{column}: expected a scenario that tells the tokens of a sample, as compute: {{kind: flops, device: "
            f"h100, context: 4096}} does; {given.name!r} does not. Set that, or give samples_per_s"
        )
    return int(dataset.input_shape[0])
