"""Classes whose fields are keys in stored files. `stored_fields.txt` has a line for each, from release 0.20.0."""

from pathlib import Path

from psgdsim.base.io import checkpoint, model_metadata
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
    checkpoint._HeaderInfo,
    checkpoint._HashedHeader,
    checkpoint._TensorEntry,
    model_metadata.ModelMetadata,
    model_metadata.ColumnScale,
    model_metadata.TrainingStage,
    base.BestEvaluation,
    trace.RestartRecord,
    trace.LinkReport,
    trace.LinkBin,
    history.ViewChange,
    source.DataProvenance,
    plans.PlanListing,
    timeline._TraceEventArgs,
    timeline._TraceEventRow,
    timeline._TraceDocument,
    identity.RunIdentity,
    worker_totals._WorkerCounts,
    worker_totals._SavedCounts,
    device_memory.DeviceMemory,
    record.RecordedGroup,
    record.SourceLine,
    record.RecordedStep,
    record.LoggedMetrics,
    record.RankRecord,
    record.ScriptRecord,
    record._RecordHeader,
]


def test_stored_classes_keep_their_fields():
    lines = Path(__file__).with_name("stored_fields.txt").read_text(encoding="utf-8").splitlines()
    for kind, line in zip(STORED_CLASSES, lines, strict=True):
        assert set(line.split()) <= set(getattr(kind, "__struct_encode_fields__", kind.__annotations__)), kind


def test_the_entries_of_a_script_record_keep_their_tags():
    kinds = [record.Compute, record.Call, record.Callback, record.Wait, record.Mark, record.Follow]
    assert [kind.__struct_config__.tag for kind in kinds] == ["compute", "call", "callback", "wait", "mark", "follow"]
