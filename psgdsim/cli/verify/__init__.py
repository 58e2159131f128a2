"""`psgdsim verify`: check results on this machine against closed forms and published numbers.

The module of each subject runs small experiments and yields comparisons, which this module prints as a table.
Read `checks` first, which defines the comparisons.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING, Annotated

import typer

from psgdsim.base.errors import PsgdsimError, ScenarioError, name_hint
from psgdsim.base.output.display import TextTable
from psgdsim.base.output.text_tables import StyledText
from psgdsim.cli import output
from psgdsim.cli.scenarios import AsJson, OverridesOption

if TYPE_CHECKING:
    from psgdsim.cli.verify.checks import VerifyResult

SUBJECTS = ("coded", "codecs", "execution", "network", "strategies")
"""The subjects that are verified by default."""

PAPERS = "papers"
"""The subject that reproduces published experiments; needs the papers' data, and takes about half an hour."""

NUM_SCHEDULES = 20
NUM_UPDATES = 16_000

_HEAD = ("", "check [source]", "expected", "got", "error", "allowed")


def verify(
    subjects: Annotated[
        list[str] | None,
        typer.Argument(metavar="SUBJECT", help=f"{', '.join(SUBJECTS)} or {PAPERS} (default: all but papers)."),
    ] = None,
    schedules: Annotated[
        int, typer.Option(min=1, metavar="N", help="Number of random schedules per strategy.")
    ] = NUM_SCHEDULES,
    updates: Annotated[
        int, typer.Option(min=1000, metavar="N", help="Length of the longest runs, in updates.")
    ] = NUM_UPDATES,
    as_json: AsJson = False,
    *,
    only: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="For papers: one experiment, such as fedavg_mnist/iid; repeatable."),
    ] = None,
    seeds: Annotated[int | None, typer.Option(min=1, metavar="N", help="For papers: seeds per experiment.")] = None,
    overrides: OverridesOption = None,
) -> None:
    """Compare psgdsim with closed forms and published numbers."""
    if (only or seeds or overrides) and PAPERS not in (subjects or ()):
        raise ScenarioError(f"--only, --seeds and --set are for `psgdsim verify {PAPERS}`")
    results = run_checks(subjects or [], schedules, updates, (only or [], seeds, overrides or []))
    checks = list(results if as_json else _print_checks(results))
    if as_json:
        output.print_json([{**check._asdict(), "is_right": check.is_right} for check in checks])
    wrong = sum(not check.is_right for check in checks)
    if wrong:
        raise PsgdsimError(f"{wrong} of {len(checks)} checks failed")


def _print_checks(checks: Iterable[VerifyResult]) -> Iterator[VerifyResult]:
    """Print each check on completion, and at the end the sources of the expected values."""
    checks = iter(checks)
    first = list(islice(checks, 1))  # wrong arguments are refused before the head is printed
    name_width = max(18, min(54, output.page().width - 52))
    table = output.StreamingTable(_HEAD, (4, name_width, 12, 12, 7, 7))
    marks: dict[str, str] = {}
    for check in chain(first, checks):
        mark = marks.setdefault(check.source, f"[{len(marks) + 1}]")
        verdict = StyledText("ok", "good") if check.is_right else StyledText("FAIL", "error")
        errors = ("exact", "") if check.error is None else (f"{check.error:.1e}", f"{check.tolerance:.1e}")
        table.add(verdict, f"{check.name} {mark}", check.expected, check.got, *errors)
        yield check
    output.show("", TextTable(("", "source"), [(mark, source) for source, mark in marks.items()]))


def run_checks(
    subjects: Sequence[str] = (),
    num_schedules: int = NUM_SCHEDULES,
    num_updates: int = NUM_UPDATES,
    experiments: tuple[Sequence[str], int | None, Sequence[str]] = ((), None, ()),
) -> Iterator[VerifyResult]:
    """Run the checks of `subjects` (default: `SUBJECTS`); `experiments` are the arguments of `reproductions`.

    Raises:
        ScenarioError: there is no such subject.
    """
    known = (*SUBJECTS, PAPERS)
    for subject in subjects:
        if subject not in known:
            raise ScenarioError(f"nothing to verify is called {subject!r}; {name_hint(subject, known)}")
    from psgdsim.cli.verify import (
        codecs,
        coded,
        collectives,
        execution,
        papers,
        schedules,
        servers,
        sharing,
        strategies,
    )

    laws = {
        "coded": [coded.check_loads],
        "codecs": [codecs.numbers],
        "execution": [execution.check_exact_vs_batched],
        "network": [collectives.times_and_bytes, collectives.crossovers, sharing.check_fair_shares, sharing.tcp],
        PAPERS: [lambda: papers.reproductions(*experiments)],
        "strategies": [
            lambda: servers.times_and_staleness(num_updates),
            strategies.stability,
            strategies.delay_compensation,
            strategies.coded_steps,
            strategies.local_sgd,
            strategies.stationary_variance,
            strategies.gossip,
            lambda: schedules.check_termination(num_schedules),
        ],
    }
    for subject in subjects or SUBJECTS:
        for law in laws[subject]:
            yield from law()
