"""Simulate distributed training, or run it for real over TCP, from one scenario file.

run = psgdsim.run("ring_8nodes", overrides={"topology.latency": "5 ms"})
run.plot(), run.explain(), run.summary["time_s"]

runs = psgdsim.sweep("ring_8nodes", {"world_size": [2, 4, 8]})
runs.plot("speedup"), psgdsim.compare(runs)
"""

# Under private names, which tab completion does not offer.
import importlib as _importlib
import typing as _typing

from psgdsim import errors as errors
from psgdsim._version import __version__ as __version__
from psgdsim.base.errors import name_hint as _name_hint
from psgdsim.base.system import pools as _pools
from psgdsim.base.system import search_path as _search_path
from psgdsim.base.xla import internals as _internals

# Both must come before any library is used.
_search_path.adopt_parent_path()
_pools.limit_size(has_started=_internals.has_started_backend())

__all__ = [
    "RunResult",
    "Scenario",
    "also_called",
    "compare",
    "errors",
    "estimate",
    "explain",
    "load_run",
    "load_sweep",
    "log",
    "plan",
    "plot",
    "register_aggregation",
    "register_assignment",
    "register_attack",
    "register_client_selection",
    "register_code",
    "register_codec",
    "register_compute_time",
    "register_dataset",
    "register_metric",
    "register_model",
    "register_optimizer",
    "register_partition",
    "register_schedule",
    "register_strategy",
    "register_topology",
    "replay",
    "resume",
    "run",
    "save_model",
    "save_report",
    "sweep",
    "what_if",
]

if _typing.TYPE_CHECKING:
    from psgdsim.base.parts.aliases import also_called as also_called
    from psgdsim.codecs.base import register_codec as register_codec
    from psgdsim.comparisons import compare as compare
    from psgdsim.comparisons import plot as plot
    from psgdsim.core.compute_times import register_compute_time as register_compute_time
    from psgdsim.core.metrics.base import register_metric as register_metric
    from psgdsim.core.optimizers import register_optimizer as register_optimizer
    from psgdsim.core.optimizers import register_schedule as register_schedule
    from psgdsim.data.base import register_dataset as register_dataset
    from psgdsim.data.base import register_partition as register_partition
    from psgdsim.data.blocks.assignment import register_assignment as register_assignment
    from psgdsim.explanations import explain as explain
    from psgdsim.explanations import what_if as what_if
    from psgdsim.models.base import register_model as register_model
    from psgdsim.planning import estimate as estimate
    from psgdsim.planning import plan as plan
    from psgdsim.report.html import save_report as save_report
    from psgdsim.report.results import RunResult as RunResult
    from psgdsim.report.results import load_run as load_run
    from psgdsim.report.results import resume as resume
    from psgdsim.report.results import run as run
    from psgdsim.runs.export import save_model as save_model
    from psgdsim.runs.replay import replay as replay
    from psgdsim.scenario import Scenario as Scenario
    from psgdsim.scripts.metrics import log as log
    from psgdsim.strategies.base import register_strategy as register_strategy
    from psgdsim.strategies.coded.codes.registry import register_code as register_code
    from psgdsim.strategies.common.aggregation import register_aggregation as register_aggregation
    from psgdsim.strategies.common.attacks import register_attack as register_attack
    from psgdsim.strategies.federated.selection import register_client_selection as register_client_selection
    from psgdsim.sweeps import load_sweep as load_sweep
    from psgdsim.sweeps import sweep as sweep
    from psgdsim.topologies.base import register_topology as register_topology
else:
    # Imported lazily (PEP 562), so that the command's help stays fast.
    _HOMES = {
        "RunResult": "report.results",
        "Scenario": "scenario",
        "also_called": "base.parts.aliases",
        "compare": "comparisons",
        "estimate": "planning",
        "explain": "explanations",
        "load_run": "report.results",
        "load_sweep": "sweeps",
        "log": "scripts.metrics",
        "plan": "planning",
        "plot": "comparisons",
        "register_aggregation": "strategies.common.aggregation",
        "register_assignment": "data.blocks.assignment",
        "register_attack": "strategies.common.attacks",
        "register_client_selection": "strategies.federated.selection",
        "register_code": "strategies.coded.codes.registry",
        "register_codec": "codecs.base",
        "register_compute_time": "core.compute_times",
        "register_dataset": "data.base",
        "register_metric": "core.metrics.base",
        "register_model": "models.base",
        "register_optimizer": "core.optimizers",
        "register_partition": "data.base",
        "register_schedule": "core.optimizers",
        "register_strategy": "strategies.base",
        "register_topology": "topologies.base",
        "replay": "runs.replay",
        "resume": "report.results",
        "run": "report.results",
        "save_model": "runs.export",
        "save_report": "report.html",
        "sweep": "sweeps",
        "what_if": "explanations",
    }
    _MODULES = (
        "checkpoint",
        "codecs",
        "collectives",
        "comparisons",
        "compute_times",
        "data",
        "explanations",
        "fidelity",
        "metrics",
        "models",
        "node",
        "optimizers",
        "per_rank",
        "report",
        "rng",
        "strategies",
        "sweeps",
        "task",
        "testing",
        "topologies",
        "units",
    )

    def __getattr__(name: str) -> object:
        if name in _MODULES:
            return _importlib.import_module(f"{__name__}.{name}")
        if name not in _HOMES:
            public = [known for known in __all__ if known.startswith("register") == name.startswith("register")]
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}; {_name_hint(name, public)}")
        value = globals()[name] = getattr(_importlib.import_module(f"{__name__}.{_HOMES[name]}"), name)
        return value

    def __dir__() -> list[str]:
        return sorted({*__all__, *_MODULES, *(name for name in globals() if name.startswith("__"))})
