"""`psgdsim verify`: check results on this machine against closed forms and published numbers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from psgdsim.base.errors import PsgdsimError, ScenarioError, nearest
from psgdsim.cli import output
from psgdsim.cli.scenarios import AsJson, Overrides

if TYPE_CHECKING:
    from psgdsim.cli.verify.checks import Check

SUBJECTS = ("coded", "codecs", "execution", "network", "strategies")
"""The subjects that are verified by default."""

PAPERS = "papers"
"""The subject that reproduces published experiments; it needs their data, and takes about half an hour."""

NUM_SCHEDULES = 20
NUM_UPDATES = 16_000


def verify(
    subjects: Annotated[
        list[str] | None,
        typer.Argument(metavar=f"[{'|'.join(SUBJECTS)}|{PAPERS}]...", help="Subjects (default: all but papers)."),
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
    overrides: Overrides = None,
) -> None:
    """Compare psgdsim with closed forms and published numbers."""
    if (only or seeds or overrides) and PAPERS not in (subjects or ()):
        raise ScenarioError(f"--only, --seeds and --set are for `psgdsim verify {PAPERS}`")
    checks = []
    for check in run_checks(subjects or [], schedules, updates, (only or [], seeds, overrides or [])):
        checks.append(check)
        if not as_json:
            output.print_check(check)
    if as_json:
        output.print_json([{**check._asdict(), "is_right": check.is_right} for check in checks])
    wrong = sum(not check.is_right for check in checks)
    if wrong:
        raise PsgdsimError(f"{wrong} of {len(checks)} checks failed")


def run_checks(
    subjects: Sequence[str] = (),
    num_schedules: int = NUM_SCHEDULES,
    num_updates: int = NUM_UPDATES,
    experiments: tuple[Sequence[str], int | None, Sequence[str]] = ((), None, ()),
) -> Iterator[Check]:
    """Run the checks of some subjects (default: `SUBJECTS`); `experiments` are the arguments of `reproductions`.

    Raises:
        ScenarioError: there is no such subject.
    """
    known = (*SUBJECTS, PAPERS)
    for subject in subjects:
        if subject not in known:
            raise ScenarioError(f"nothing to verify is called {subject!r}; {nearest(subject, known)}")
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
        "coded": [coded.loads],
        "codecs": [codecs.numbers],
        "execution": [execution.both_ways],
        "network": [collectives.times_and_bytes, collectives.crossovers, sharing.shares, sharing.tcp],
        PAPERS: [lambda: papers.reproductions(*experiments)],
        "strategies": [
            lambda: servers.times_and_staleness(num_updates),
            strategies.stability,
            strategies.delay_compensation,
            strategies.coded_steps,
            strategies.local_sgd,
            strategies.stationary_variance,
            strategies.gossip,
            lambda: schedules.end_well(num_schedules),
        ],
    }
    for subject in subjects or SUBJECTS:
        for law in laws[subject]:
            yield from law()
