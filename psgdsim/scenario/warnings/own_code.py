"""Warnings about the user's models, data, codecs and strategies."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment

CHECKS_BEFORE: Final[dict[Callable[[Experiment], str | None], str]] = {}

CHECKS_AFTER: Final[dict[Callable[[Experiment, Outcome], str | None], str]] = {}
