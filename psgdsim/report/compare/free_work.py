"""Remarks on comparisons in which some work takes no simulated time."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.runs.results import StoredRun
from psgdsim.scenario.stored import scenario_data
from psgdsim.scenario.warnings.changed_batch import free_samples_warning, has_simulated_compute


def free_work_remarks(results: Sequence[StoredRun]) -> Iterator[Diagnostic]:
    """Yield a remark if larger batches or codecs cost nothing, and so look faster than they are."""
    yield from with_code("unfair-comparison", [free_samples_warning((run.folder, run.summary) for run in results)])
    timed = [(scenario_data(run.folder), run.summary) for run in results if has_simulated_compute(run.summary)]
    if len({repr(data.get("codec")) for data, _ in timed}) > 1 and any(
        data["codec"]["kind"] != "identity" and not summary["seconds"].get("encode") for data, summary in timed
    ):
        yield Diagnostic(
            "assumed-codec-time", "the codecs take no time, which flatters them; set codec_rate, such as 2 GB/s"
        )
