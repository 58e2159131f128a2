"""The keys of a scenario, with types and defaults. `schema.Scenario` adds the checks across keys."""

from __future__ import annotations

import re
import shlex
from typing import TYPE_CHECKING, Annotated, ClassVar, Literal

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainSerializer,
    PlainValidator,
    Strict,
    WithJsonSchema,
)

from psgdsim.base import units
from psgdsim.base.errors import PsgdsimError, format_count
from psgdsim.base.parts.aliases import RejectedAlias, UnitAlias, also_called
from psgdsim.base.parts.settings import Count, DataPath, Section, Share, or_auto
from psgdsim.base.units import Duration, Size, Throughput
from psgdsim.core.compute_times.devices import DEFAULT_DEVICE
from psgdsim.core.network_model import NetworkModel
from psgdsim.core.trace import TraceLevel
from psgdsim.models.sized import Dtype, Layers, Parameters
from psgdsim.scenario.declarations import key
from psgdsim.scenario.names import NAME_PATTERN, NAME_RULE, composed, is_name
from psgdsim.scenario.other_names import every_in_rounds, without_usual_metrics
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import FAMILY_KEY, DataSpec, PartSpec, SpecOf, custom_error, read_spec
from psgdsim.scenario.sweep_section import Sweep
from psgdsim.topologies.placement import Hosts

MAX_WORLD_SIZE = 100_000
MAX_SEED = 2**63 - 1
MAX_EVENTS = 10_000

_EVENTS = Field(strict=False, max_length=MAX_EVENTS)
_INTERVAL = re.compile(r"\s*([1-9][0-9]{0,11})\s+(epoch|step)s?\s*")


if TYPE_CHECKING:
    RateOrAuto = float | Literal["auto"] | None
    DurationOrAuto = float | Literal["auto"]
else:
    RateOrAuto = or_auto(Annotated[Throughput, Field(gt=0)] | None)
    DurationOrAuto = or_auto(Duration)


class Interval(BaseModel):
    """A number of epochs or steps; written `1 epoch` or `10 steps` in YAML.

    Attributes:
        count: the number of epochs or steps.
        unit: `epoch` or `step`.
    """

    model_config: ClassVar[ConfigDict] = ConfigDict(frozen=True, extra="forbid")

    count: int = Field(ge=1)
    unit: Literal["epoch", "step"]

    def __str__(self) -> str:
        return format_count(self.count, self.unit)


def _read_span(value: object) -> object:
    """Parse a number of steps or epochs, or a time in seconds."""
    if isinstance(value, Interval):
        return value
    if isinstance(value, str) and (match := _INTERVAL.fullmatch(value)):
        return Interval(count=int(match.group(1)), unit="epoch" if match.group(2) == "epoch" else "step")
    try:
        return units.TIME.parse(value)
    except (ValueError, PsgdsimError):
        example = "expected steps, epochs or a time, such as '50 steps', '1 epoch' or '5 min'"
        raise custom_error("expected", example) from None


_SPAN_SERIALIZER = PlainSerializer(
    lambda span: units.TIME.format(span) if isinstance(span, float) else str(span), return_type=str
)
_SPAN_SCHEMA = {"type": "string", "pattern": r"^[0-9.].*[^0-9.]$", "examples": ["50 steps", "1 epoch", "5 min"]}

Span = Annotated[Interval | float, PlainValidator(_read_span), _SPAN_SERIALIZER, WithJsonSchema(_SPAN_SCHEMA)]


def _read_evaluation_span(value: object) -> object:
    span = value if value == "auto" else _read_span(value)
    if isinstance(span, float) and span <= 0:
        raise custom_error("expected", "expected a time above 0 s; '1 step' evaluates after every step")
    return span


EvaluationSpan = Annotated[
    Interval | float | Literal["auto"],
    PlainValidator(_read_evaluation_span),
    _SPAN_SERIALIZER,
    WithJsonSchema({"anyOf": [{"const": "auto"}, _SPAN_SCHEMA]}),
]


def _read_name(value: object) -> object:
    if not isinstance(value, str) or not is_name(composed(value)):
        raise custom_error("expected", f"expected {NAME_RULE}")
    return composed(value)


_NAME_SCHEMA = WithJsonSchema({"type": "string", "pattern": NAME_PATTERN})


def _read_module(value: object) -> object:
    if not isinstance(value, str) or not all(part.isidentifier() for part in value.split(".")):
        raise custom_error("expected", "expected the name of a Python module, such as 'my_package.codecs'")
    return value


MetricSpec = Annotated[
    PartSpec,
    SpecOf(FAMILIES["metrics"]),
    BeforeValidator(lambda value: {"kind": value} if isinstance(value, str) else value),
    WithJsonSchema({"anyOf": [{"type": "string"}, {FAMILY_KEY: "metric"}]}),
]
"""A metric spec; the name alone suffices for a metric without parameters."""


@also_called(keys={"monitor": "metric", "threshold": "value"})
class Target(Section):
    """The value of a metric that ends a run, or the number of evaluations without improvement that do."""

    metric: str = Field(description="a column of evals.csv, such as test_loss or f1")
    value: float | None = Field(
        default=None, description="the value to rise to, or to fall to if smaller values are better"
    )
    patience: Count | None = Field(
        default=None,
        description="early stopping: the number of evaluations in a row without a new best value, across resumes too; "
        "with evaluate.every: auto, only those at the ends of epochs count",
    )


@also_called(
    keys={
        "every": every_in_rounds,
        "interval frequency": "every",
        "every_steps steps": UnitAlias("every", "steps"),
        "metrics": without_usual_metrics,
        "every_epochs": UnitAlias("every", "epochs"),
    }
)
class Evaluation(Section):
    """When and how the model is evaluated; evaluation does not count towards the run's time.

    Attributes:
        every: the steps, epochs or time [s] between evaluations, besides the final one; null for only the final one,
            and `auto` for a grid that grows with the step.
        max_rows: the maximum number of training samples, and of test samples; null for all, or 16,384 of streamed data.
        metrics: the metrics to report besides loss and accuracy.
        per_worker: whether each worker's share of the test samples is evaluated as well.
        at_start: whether the initial model is evaluated, as step 0.
        keep_best: the metric by which the best evaluated model is saved.
    """

    every: EvaluationSpan | None = Field(
        default="auto",
        description="how often, besides at the end: '1 epoch', '10 steps', '2 s', ...; null for only at the end; auto "
        "for steps that are at most a tenth apart, and further for large models",
    )
    max_rows: Count | None = Field(
        default=None, description="size of a fixed random subset of the training and of the test samples"
    )
    metrics: Annotated[tuple[MetricSpec, ...], Strict(strict=False)] = Field(
        default=(), description="further metrics, such as [f1, auc, {kind: top_k_accuracy, k: 3}]"
    )
    per_worker: bool = Field(
        default=False, description="divide the test samples like the training samples, and report each worker's values"
    )
    at_start: bool = Field(
        default=False,
        description="also evaluate the initial model, as step 0; that never counts for a target or patience",
    )
    keep_best: str | None = Field(
        default=None, description="a column of evals.csv; its best model is saved as checkpoints/best.safetensors"
    )

    @property
    def seconds(self) -> float | None:
        """The time between evaluations [s]; None unless `every` is a time."""
        return self.every if isinstance(self.every, float) else None


@also_called(
    keys={
        "every": every_in_rounds,
        "interval frequency": "every",
        "every_steps every_n_train_steps": UnitAlias("every", "steps"),
        "every_epochs every_n_epochs": UnitAlias("every", "epochs"),
        "keep_last save_total_limit max_to_keep": "keep",
        "path dir directory dirpath filepath": RejectedAlias(
            "checkpoints are in the run folder, which the command's --out names; remove it"
        ),
    }
)
class Checkpoints(Section):
    """When a run is saved, so that it can restart after a loss, and `psgdsim resume` can resume it.

    Attributes:
        every: the interval between checkpoints, in addition to the final checkpoint.
        keep: the number of checkpoints to keep.
        restart: whether the run restarts from the last checkpoint after an otherwise fatal loss.
        write_rate: the simulated speed at which a rank writes its state [byte/s]; None for no time.
        read_rate: the same for reading the state at a restart.
    """

    every: Span = Field(description="how often, besides at the end: '50 steps', '1 epoch', '5 min', ...")
    keep: Annotated[int, Field(ge=1, le=1000)] = Field(
        default=2, description="how many are kept, the last ones; a real run keeps at least two until it completes"
    )
    restart: bool = Field(
        default=True, description="whether the run restarts from the last one after a loss that would end it"
    )
    write_rate: RateOrAuto = Field(
        default="auto",
        description="simulated speed at which each rank writes its state while training pauses; auto is 250 MB/s, but "
        "a model below 2.5 MB needs no pause; null for no time",
    )
    read_rate: RateOrAuto = Field(default="auto", description="the same for reading its state at a restart")

    @property
    def has_rates(self) -> bool:
        """Whether the scenario states a speed of writing or reading."""
        return isinstance(self.write_rate, float) or isinstance(self.read_rate, float)


class TimedAs(Section):
    """The large model on whose clock a simulation trains the scenario's model; the keys are as in `sized`."""

    parameters: Parameters = Field(description="number of parameters")
    dtype: Dtype = Field(default="float32", description="type of the parameters and the gradients")
    layers: Layers | None = Field(default=None, description="number of matrices; null for that of a transformer")
    width: Count | None = Field(
        default=None, description="columns of each matrix; null for the width of a transformer of this size"
    )
    scale_rank: bool = Field(
        default=False,
        description="whether the rank of a `power_sgd` codec is the small model's, and grows with the width",
    )


_PORTS = re.compile(r"\s*(\d{1,5})\s*(?:\.\.|-)\s*(\d{1,5})\s*")
_MAX_PORT = 65535


def _read_ports(value: object) -> object:
    """Return a port as a number, or a range as `55555..55570`."""
    if isinstance(value, int) and not isinstance(value, bool):
        if not 0 <= value <= _MAX_PORT:
            raise custom_error("expected", f"expected {'at least 0' if value < 0 else f'at most {_MAX_PORT}'}")
        return value
    match = _PORTS.fullmatch(value) if isinstance(value, str) else None
    if match is None or not 0 < int(match[1]) <= int(match[2]) <= _MAX_PORT:
        raise custom_error("expected", "expected a port or a range of them, such as 55555 or 55555..55570")
    return f"{int(match[1])}..{int(match[2])}"


_PORTS_SCHEMA = WithJsonSchema(
    {"anyOf": [{"type": "integer", "minimum": 0, "maximum": _MAX_PORT}, {"type": "string", "pattern": r"^\d+\.\.\d+$"}]}
)


class RealMode(Section):
    """Settings of `--mode real`."""

    processes: Literal["local", "manual"] = Field(
        default="local",
        description="local: start the workers here; manual: wait for `psgdsim worker --connect HOST:PORT`",
    )
    servers: Literal["local", "manual"] | None = Field(
        default=None,
        description="with processes: manual: where the servers start; null: here with data.sites, otherwise by hand",
    )
    relay: Literal["local"] | None = Field(
        default=None,
        description="local: a relay here copies multicasts, even between machines; null: there, their senders do",
    )
    host: Annotated[str, Field(min_length=1, max_length=253)] = Field(
        default="127.0.0.1",
        description="the address that the coordinator listens on (0.0.0.0 or :: for all), or an interface such as eth0",
    )
    port: Annotated[int | str, PlainValidator(_read_ports), _PORTS_SCHEMA] = Field(
        default=0, description="the coordinator's port, or a range for all processes (55555..55570); 0 for any free one"
    )
    encrypt: bool = Field(
        default=True,
        description="false, for a trusted network: the ranks' messages cross it without TLS, unprotected and faster",
    )
    congestion_control: Literal["auto", "system"] = Field(
        default="auto",
        description="auto: CUBIC or Reno, whose times a simulation predicts, except on long routes that are fast or "
        "lead to an asynchronous server; system: the machine's own, such as BBR, which is faster on lossy links",
    )
    replicas: Literal["exact", "close"] = Field(
        default="close",
        description="if machines round differently: exact refuses to train; close adopts rank 0's parameters at times",
    )
    adopt_every: Count = Field(
        default=100, description="steps between two such adoptions; there is one at the end, too"
    )
    collectives: Literal["tcp", "gloo", "nccl"] = Field(
        default="tcp", description="what carries sums, gathers and broadcasts: psgdsim's TCP, or torch.distributed"
    )
    max_message: Annotated[Size, Field(gt=0)] | None = Field(
        default=None,
        description="the largest message that a rank accepts, so that a faulty peer cannot exhaust its memory; "
        "null for 2 GiB plus 16 times the model",
    )
    may_differ: Annotated[tuple[str, ...], Strict(strict=False)] = Field(
        default=(),
        description="paths, plugins, objects and scripts (with their modules) that are meant to differ between "
        "machines; such training data acts like data.sites",
    )
    heartbeat_timeout: Annotated[Duration, Field(gt=0)] = Field(
        default="10 s", description="a rank that is silent for this time is lost; also in a simulation"
    )
    join_timeout: Annotated[Duration, Field(gt=0)] = Field(
        default="30 min",
        description="the longest wait for the next worker, for a restart, or in an elastic pause; also in a simulation",
    )
    restarts: Annotated[int, Field(ge=0)] = Field(
        default=0,
        description="how often lost workers are started again, one by one or, with checkpoint, all together",
    )
    startup_time: DurationOrAuto = Field(
        default="auto",
        description="simulated and emulated time until a new process can take part; auto is 10 s in a simulation that "
        "restarts from checkpoints, and otherwise none",
    )
    coordinator_latency: Duration | None = Field(
        default=None,
        description="simulated and emulated one-way latency to the coordinator; null puts it on the host of rank 0",
    )
    emulate: Literal["none", "user", "kernel"] = Field(
        default="none",
        description="obey the scenario's links, compute times and faults: in user space, or with the kernel's links",
    )
    record: Literal["order", "hashes"] | None = Field(
        default=None, description="for `psgdsim replay`: keep the order of events, or hashes of all results as well"
    )

    @property
    def ports(self) -> range:
        """The ports on which the coordinator may listen."""
        first, _, last = str(self.port).partition("..")
        return range(int(first), int(last or first) + 1)


Backend = Literal["nccl", "gloo"]


def _read_args(value: object) -> object:
    """Return arguments as texts, given a list or one line as for a shell."""
    if isinstance(value, str):
        try:
            return tuple(shlex.split(value))
        except ValueError:
            raise custom_error("expected", "expected a line in which every quotation mark is closed") from None
    if not isinstance(value, list | tuple) or not all(isinstance(argument, str | int | float) for argument in value):
        raise custom_error("expected", "expected a list of words and numbers, such as [--lr, 0.1], or one line of them")
    return tuple(map(str, value))


def _read_script_module(value: object) -> object:
    if isinstance(value, str) and not all(part.isidentifier() for part in value.split(".")):
        raise custom_error("expected", "expected the name of a module as after `-m`, such as my_package.train")
    return value


_ARGS_SCHEMA = WithJsonSchema({"type": ["array", "string"], "items": {"type": ["string", "number", "boolean"]}})


class Script(Section):
    """A program for `torchrun`, which psgdsim runs unchanged and times on the scenario's network."""

    path: DataPath | None = Field(default=None, description="its file, here or beside the scenario's")
    module: Annotated[str | None, BeforeValidator(_read_script_module)] = Field(
        default=None, description="instead of path: a module, as with `torchrun -m`"
    )
    args: Annotated[tuple[str, ...], BeforeValidator(_read_args), _ARGS_SCHEMA] = Field(
        default=(),
        description="its arguments, as a list or one line; ${rank}, ${local_rank} and ${world_size} are filled in",
    )
    values: bool = Field(
        default=True, description="false runs it on fake tensors: any size and number of ranks, but no loss"
    )
    nproc_per_node: Count | None = Field(
        default=None,
        description="the ranks per machine that the script is told of; null for all on one. hosts places the ranks",
    )
    backend: Backend | None = Field(
        default=None,
        description="whose algorithms and streams are timed; null is nccl, but gloo for a measured compute",
    )
    device: Literal["gpu", "cpu"] | None = Field(
        default=None,
        description="what a simulated script and its libraries see; null is the gpu of compute where nccl is timed",
    )
    chunk: Annotated[Size, Field(gt=0)] | None = Field(
        default=None,
        description="the amount that NCCL's rings forward at once, over all channels; null for 2 MiB with the TCP "
        "preset nccl, and else for whole parts",
    )
    record: DataPath | None = Field(
        default=None, description="the folder of an earlier run, whose record is timed instead of running the script"
    )

    @property
    def name(self) -> str:
        """The script's name in messages."""
        return self.path or self.module or f"the record in {self.record}"


class ScenarioFields(Section):
    """The top-level keys of a scenario, each valid by itself."""

    name: Annotated[str, BeforeValidator(_read_name), _NAME_SCHEMA] = key(
        "nothing", "name of the run's folder; optional in Python"
    )
    seed: Annotated[int, Field(ge=0, le=MAX_SEED)] = key(
        "values", "determines all random numbers", default=0, is_planned=True
    )
    world_size: Annotated[int, Field(ge=1, le=MAX_WORLD_SIZE)] = key(
        "values", "number of workers", is_condition=True, sets_batch_time=True
    )
    script: Script | None = key(
        "values",
        "a program for torchrun, in place of model, data, optimizer and strategy",
        default=None,
        sets_batch_time=True,
    )
    model: Annotated[PartSpec, SpecOf(FAMILIES["models"])] = key("values", "the model", sets_batch_time=True)
    data: Annotated[DataSpec, SpecOf(FAMILIES["datasets"])] = key(
        "values",
        "the data set, and how its samples are divided among the workers; optional for `sized`",
        sets_batch_time=True,
    )
    batch_size: Count | None = key("values", "samples per worker and step", default=None, sets_batch_time=True)
    global_batch_size: Count | None = key(
        "values",
        "samples per step of all workers together, divided evenly; instead of batch_size",
        default=None,
        sets_batch_time=True,
    )
    optimizer: Annotated[PartSpec, SpecOf(FAMILIES["optimizers"])] = key(
        "values",
        "how gradients update the parameters; optional for `sized`, and for a PyTorch model with train= or optimizer=",
    )
    strategy: Annotated[PartSpec, SpecOf(FAMILIES["strategies"])] = key(
        "values", "how the workers train together", is_planned=True
    )
    codec: Annotated[PartSpec, SpecOf(FAMILIES["codecs"])] = key(
        "values",
        "how updates are compressed for the network",
        default=read_spec(FAMILIES["codecs"], {"kind": "identity"}),
        is_planned=True,
        with_script="it compresses by itself, as with a DDP hook",
    )
    topology: Annotated[PartSpec, SpecOf(FAMILIES["topologies"])] = key("clock", "the network")
    hosts: Hosts = key("clock", "machines, and the ranks on each", default=Hosts())
    network: NetworkModel = key("clock", "how messages share links in a simulation", default=NetworkModel())
    changes: Annotated[tuple[Annotated[PartSpec, SpecOf(FAMILIES["changes"])], ...], _EVENTS] = key(
        "clock", "changes of the network over time, in a simulation", default=()
    )
    faults: Annotated[tuple[Annotated[PartSpec, SpecOf(FAMILIES["faults"])], ...], _EVENTS] = key(
        "values",
        "stragglers, crashes and partitions, in a simulation; byzantine workers",
        default=(),
        is_condition=True,
    )
    compute: Annotated[PartSpec, SpecOf(FAMILIES["compute"])] = key(
        "clock",
        "simulated time per batch of one worker, and the machine that it stands for (default: counted for an a100)",
        default=read_spec(FAMILIES["compute"], {"kind": "flops", "device": DEFAULT_DEVICE}),
        sets_batch_time=True,
    )
    codec_rate: RateOrAuto = key(
        "clock",
        "simulated speed of encoding and decoding, by the larger of input and output; auto for the time on the "
        "device of compute; null for no time",
        default="auto",
        with_script="compute covers all its operations",
    )
    server_rate: RateOrAuto = key(
        "clock",
        "simulated speed of a server's sums and updates, by the bytes that they read (N + 2 models per step for bsp "
        "with N workers and sgd); auto is 10 GB/s; null for no time",
        default="auto",
        with_script="compute covers all its operations",
    )
    timed_as: TimedAs | None = key(
        "values",
        "a larger model whose message sizes and times a simulation takes, while it trains `model`",
        default=None,
        is_condition=True,
        sets_batch_time=True,
        in_real_mode="times and bytes are those of the model that is trained",
        with_script="script.values: false times a model of any size",
    )
    on_nonfinite: Literal["fail", "skip"] | None = key(
        "values",
        "what to do with updates that contain NaN or infinity: fail ends the run; skip sends zeros "
        "instead; null is fail, but with codec identity the run only reports it at the end",
        default=None,
        with_script="psgdsim changes none of its values",
    )
    epochs: Count | None = key(
        "values",
        "stop after this many passes over the data",
        default=None,
        on_resume="stop rule",
        is_planned=True,
        with_script="its epochs are unknown; use max_steps, or its own arguments",
    )
    max_steps: Annotated[int, Field(ge=0)] | None = key(
        "values",
        "stop after this many steps; 0 only evaluates the initial model",
        default=None,
        on_resume="stop rule",
        is_planned=True,
    )
    target_accuracy: Share | None = key(
        "values",
        "stop at the first evaluation that reaches this test accuracy",
        default=None,
        on_resume="stop rule",
        is_planned=True,
    )
    target: Target | None = key(
        "values",
        "stop at the first evaluation that reaches this value of any metric, or when it no longer improves",
        default=None,
        on_resume="stop rule",
        is_planned=True,
    )
    max_time: Annotated[Duration, Field(gt=0)] | None = key(
        "values", "stop after the first step that ends after this time", default=None, on_resume="stop rule"
    )
    evaluate: Evaluation = key("values", "when and how the model is evaluated", default=Evaluation(), is_planned=True)
    checkpoint: Checkpoints | None = key(
        "values",
        "when the run is saved, for `psgdsim resume`; null for never",
        default=None,
        on_resume="free",
        is_planned=True,
        with_script="it cannot be resumed; it may save its own checkpoints",
    )
    execution: Literal["exact", "batched", "estimated"] = key(
        "values",
        "how a simulation computes: batched, many workers at once; exact, bit for bit as real mode, and with no "
        "estimated times; estimated, like batched, but times that are slow to simulate may be estimates",
        default="batched",
    )
    trace: TraceLevel | None = key(
        "values",
        "how much is recorded; null keeps all steps, and in a simulation a timeline of the first rounds and of faults",
        default=None,
    )
    plugins: Annotated[tuple[Annotated[str, BeforeValidator(_read_module)], ...], Strict(strict=False)] = key(
        "values", "modules with your own parts", default=()
    )
    sweep: Sweep | None = key("nothing", "settings for `psgdsim sweep`; `psgdsim run` ignores them", default=None)
    real: RealMode = key("values", "settings of real mode", default=RealMode(), on_resume="free")
