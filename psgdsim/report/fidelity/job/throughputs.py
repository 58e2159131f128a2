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


class ThroughputColumn(NamedTuple):
    """A column of tokens or samples per second, of all workers or of each."""

    noun: Literal["tokens", "samples"]
    is_per_worker: bool

    @property
    def name(self) -> str:
        """The column's name in messages."""
        return f"{self.noun}_per_s_per_gpu" if self.is_per_worker else f"{self.noun}_per_s"

    def titles_in(self, text: str) -> tuple[str, ...]:
        """Return the column's titles that occur in a text, in lower case with spaces, as in `ColumnSpec`."""
        end = f"({_PER_SECOND}{_PER_WORKER}|{_PER_WORKER}{_PER_SECOND})" if self.is_per_worker else _PER_SECOND
        words = re.sub(r"[ \xa0_()\[\]]+", " ", text.lower())
        matches = re.finditer(f"((train|throughput)[ /])?{_NOUNS[self.noun]}{end}", words)
        return tuple({match[0] for match in matches})

    def as_times(self, rates: Rows, scenario: Scenario) -> tuple[Rows, str]:
        """Convert rates to step times [s]; also return a note that states the formula.

        Raises:
            ScenarioError: the scenario does not tell the samples or tokens of a step.
        """
        strategy = scenario.strategy.build()
        if strategy.steps.has_epochs or not strategy.is_lock_step:
            raise ScenarioError(
                f"{self.name}: expected a strategy whose step is one batch of each worker; got "
                f"{scenario.strategy.kind!r}: give the column step_s"
            )
        size, origin = _tokens_per_sample(self.name, scenario) if self.noun == "tokens" else (1.0, "")
        samples = scenario.global_batch_size or scenario.batch_size or 0
        power = (scenario.global_batch_size is None) - self.is_per_worker  # the exponent of the worker count
        times = {num: [samples * size * num**power / rate for rate in row] for num, row in rates.items()}
        workers = {1: " x workers", 0: "", -1: " / workers"}[power]
        return times, f"Converted: step_s = {samples:,} samples{origin}{workers} / {self.name}."


THROUGHPUTS: Final = tuple(
    ThroughputColumn(noun, per_worker) for noun in ("tokens", "samples") for per_worker in (False, True)
)


def _tokens_per_sample(column: str, scenario: Scenario) -> tuple[float, str]:
    """Return the tokens that `compute: flops` counts per sample, and the text of that factor in the formula."""
    compute = scenario.compute.build()
    if compute.tokens:
        rows = compute.rows or max(1, round(scenario.global_rows / scenario.world_size))
        size, origin = compute.tokens / rows, "compute.tokens"
    elif compute.context:
        size, origin = compute.context, "compute.context"
    else:
        size, origin = _tokens_in_data(column, scenario), "the data"
    return size, f" x {size:,.10g} tokens (from {origin})"


def _tokens_in_data(column: str, scenario: Scenario) -> int:
    dataset = load_data(scenario)
    facts = build_model(scenario, dataset).facts
    if not (facts.is_language or facts.classifies_texts):
        raise ScenarioError(
            f"{column}: expected a scenario that tells the tokens of a sample, as compute: {{kind: flops, device: "
            f"h100, context: 4096}} does; {scenario.name!r} does not. Set that, or give samples_per_s"
        )
    return int(dataset.input_shape[0])
