"""Classes whose fields are keys in stored files. `stored_fields.txt` has a line for each, from release 0.20.0."""

from pathlib import Path

from psgdsim.base import meaning
from psgdsim.base.io import checkpoint
from psgdsim.core import trace
from psgdsim.core.metrics import base
from psgdsim.core.views import history
from psgdsim.data import source
from psgdsim.report.compare import plans
from psgdsim.report.explain import timeline
from psgdsim.runs.results import identity, worker_totals
from psgdsim.scenario.building import device_memory
from psgdsim.scripts import record

STORED_CLASSES = [
    checkpoint._About,
    checkpoint._Sealed,
    checkpoint._Entry,
    meaning.Meaning,
    meaning.Scale,
    meaning.Stage,
    base.Best,
    trace.Restart,
    trace.LinkReport,
    trace.LinkBin,
    history.Change,
    source.Source,
    plans.Listing,
    timeline._Details,
    timeline._Row,
    timeline._Timeline,
    identity.Identity,
    worker_totals._Tally,
    worker_totals._Ledger,
    device_memory.DeviceMemory,
    record.Group,
    record.Line,
    record.Step,
    record.Logged,
    record.RankRecord,
    record.Record,
    record._Header,
]


def test_stored_classes_keep_their_fields():
    lines = Path(__file__).with_name("stored_fields.txt").read_text(encoding="utf-8").splitlines()
    for kind, line in zip(STORED_CLASSES, lines, strict=True):
        assert set(line.split()) <= set(getattr(kind, "__struct_encode_fields__", kind.__annotations__)), kind


def test_the_entries_of_a_script_record_keep_their_tags():
    kinds = [record.Compute, record.Call, record.Callback, record.Wait, record.Mark, record.Follow]
    assert [kind.__struct_config__.tag for kind in kinds] == ["compute", "call", "callback", "wait", "mark", "follow"]
