"""Read run folders as tables, even if the run is active or was killed."""

from __future__ import annotations

import csv
import json
import os
import zipfile
import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.errors import PsgdsimError, RunError, name_hint
from psgdsim.base.io import checkpoint, personal_file
from psgdsim.base.io.csv_files import read_lines, read_table
from psgdsim.base.io.file_list import DamagedFile, check_files, checked, read_list, suppress_unless_damaged
from psgdsim.base.lazy import np
from psgdsim.base.output.log import warn
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.types import WORKER_STATE, PersonalParams
from psgdsim.runs.migrate.summaries import upgrade_summary
from psgdsim.runs.migrate.tables import upgrade_table
from psgdsim.runs.results import backup, best, timeline
from psgdsim.runs.results.frames import data_frame
from psgdsim.runs.results.liveness import is_alive
from psgdsim.scenario.stored import has_personal_models, scenario_data

if TYPE_CHECKING:
    import pandas as pd

    from psgdsim.models.base import Model
    from psgdsim.scenario import Scenario
    from psgdsim.scenario.reading.objects import Data, UserObjects

TABLES: Final = ("steps", "evals", "worker_evals", "links", "link_series")


class MissingFile(PsgdsimError, FileNotFoundError):
    """A file is missing from a run folder."""


class MissingKey(PsgdsimError, KeyError):
    """A key is missing from the summary of an unfinished run."""

    __str__ = Exception.__str__


class _PartialSummary(dict[str, Any]):
    """The summary of an unfinished run; looking up a missing key raises an error that explains why."""

    def __missing__(self, key: str) -> Any:
        raise MissingKey(
            f"{key}: not known of run {self.get('scenario')!r}, which is {self['status']}: it has not ended"
        )


@dataclass(frozen=True)
class StoredRun:
    """A run folder, whose tables are read on first use. Users get the subclass `RunResult`, which can plot itself.

    Attributes:
        folder: the run folder.
        summary: the content of `summary.json`, or the status of an unfinished run.
        error: the error that ended the run, if it ran in this process.
    """

    folder: Path
    summary: dict[str, Any]
    error: RunError | None = None
    _objects: UserObjects = field(default_factory=dict, compare=False)

    def __getstate__(self) -> dict[str, Any]:
        """Leave out the model and the data, which a process pool could not send back."""
        return {name: value for name, value in vars(self).items() if name != "scenario"} | {"_objects": {}}

    def __repr__(self) -> str:
        """Return a one-line description of the run."""
        known = {name: self.summary.get(name) for name in ("status", "mode", "steps", "time_s")}
        final = self.summary.get("final") or {}
        is_personal = "test_accuracy_mean" in final and has_personal_models(self.folder)
        accuracy = "test_accuracy_mean" if is_personal else "test_accuracy"
        facts = {"folder": str(self.folder), **known, accuracy: final.get(accuracy)}
        parts = (
            f"{name}={value:.6g}" if isinstance(value, float) else f"{name}={value!r}"
            for name, value in facts.items()
            if value is not None
        )
        return f"{type(self).__name__}({', '.join(parts)})"

    def __fspath__(self) -> str:
        return os.fspath(self.folder)

    @cached_property
    def scenario(self) -> Scenario:
        """The scenario that ran, with all defaults, as accepted by `psgdsim.run`. Needs plugins, as `module` does."""
        from psgdsim.runs.results.trained import requested_scenario

        return requested_scenario(self.folder, self._objects)

    @cached_property
    def steps(self) -> dict[str, np.ndarray]:
        """The columns of `steps.csv`, one row per rank and step."""
        return self._read_table("steps.csv")

    @cached_property
    def evals(self) -> dict[str, np.ndarray]:
        """The columns of `evals.csv`, one row per evaluation and model."""
        return self._read_table("evals.csv")

    @cached_property
    def worker_evals(self) -> dict[str, np.ndarray]:
        """The columns of `worker_evals.csv`, one row per evaluation, model and worker; needs `evaluate.per_worker`."""
        if not any(name.endswith("_worst_tenth") for name in self.summary.get("metrics", ())):
            raise MissingFile(f"{self.folder}: no values per worker; expected a run with evaluate.per_worker: true")
        return self._read_table("worker_evals.csv")

    @cached_property
    def links(self) -> dict[str, np.ndarray]:
        """The columns of `links.csv`, one row per link of the simulated network."""
        return self._read_table("links.csv")

    @cached_property
    def link_series(self) -> dict[str, np.ndarray]:
        """The columns of `link_series.csv`: link activity over time, one row per time span and link."""
        if timeline.is_deferred(self.folder, timeline.SERIES_FILE):
            self._warn_if_resumed(timeline.SERIES_FILE)
            return read_lines(timeline.series_text(timeline.simulate_again(self)).splitlines())
        return self._read_table("link_series.csv")

    @cached_property
    def params(self) -> dict[str, np.ndarray]:
        """The final parameters by name; with several models, the names are `model0/...`, `model1/...`."""
        self._warn_if_resumed("params.npz")
        try:
            with reading(checked(self.folder / "params.npz")) as path, np.load(path, allow_pickle=False) as archive:
                return {name: trees.from_storable(array) for name, array in archive.items()}
        except FileNotFoundError:
            raise self._missing_file_error("params.npz") from None

    @cached_property
    def best_params(self) -> dict[str, np.ndarray]:
        """The parameters of the best evaluated model, by name; needs `evaluate.keep_best`."""
        if not (self.folder / best.FILE).exists():
            raise MissingFile(f"{self.folder / best.FILE}: no such file; expected a run with evaluate.keep_best")
        return dict(checkpoint.read(self.folder / best.FILE).tree)

    @cached_property
    def clients(self) -> dict[str, int]:
        """Each client's rank, keyed by name in the data's `group`; empty unless each group stays on one rank."""
        from psgdsim.runs.results.trained import stored_metadata

        metadata = stored_metadata(self.folder)
        return {} if metadata is None else metadata.ranks

    def client_params(self, client: int | str) -> dict[str, np.ndarray]:
        """Return a client's personal model by name: `params` with the client's `strategy.local_parameters`.

        Args:
            client: a name or a rank. A client that never trained, or not since a crash, has the initial values.

        Raises:
            PsgdsimError: there is no such client, or the run has no personal models.
        """
        rank = self._client_rank(client)
        local = personal_file.local_parameters(self._require_personal("strategy.local_parameters"))
        if not local:
            raise PsgdsimError(f"{self.folder}: expected a run with strategy.local_parameters; see client_state")
        if rank not in local:
            warn(
                "personal-models",
                f"{self.folder}: client {client} never trained, or crashed: it has the initial values",
            )
        return self.params | local.get(rank, {})

    def client_state(self, client: int | str) -> dict[Any, Any]:
        """Return the last `worker.state` of a federated client, with tensors on the CPU; see `from_torch`.

        Args:
            client: a name or a rank. A client that never trained, or not since a crash, has an empty state.

        Raises:
            PsgdsimError: there is no such client, or no client has kept a state.
        """
        from psgdsim.models.pytorch.worker_state import unpack_state

        rank = self._client_rank(client)
        saved = self._require_personal("a federated strategy, whose train function fills worker.state").get(rank, {})
        return unpack_state(saved[WORKER_STATE]) if WORKER_STATE in saved else {}

    def server_state(self) -> dict[Any, Any]:
        """Return the last `server.state` of a model's `aggregate` function, with tensors on the CPU.

        Raises:
            PsgdsimError: the model had no such function.
        """
        from psgdsim.models.pytorch.worker_state import unpack_state

        saved = self._require_personal("from_torch(aggregate=)").get(self.summary["world_size"])
        if saved is None:
            raise PsgdsimError(f"{self.folder}: expected a run with from_torch(aggregate=)")
        return unpack_state(saved[WORKER_STATE])

    def _client_rank(self, client: int | str) -> int:
        """Return the rank of a client that is given by rank or by name."""
        if isinstance(client, str) and client in self.clients:
            return self.clients[client]
        if client not in range(num := self.summary["world_size"]):
            names = f", which is no name either; {name_hint(str(client), self.clients)}" if self.clients else ""
            raise PsgdsimError(f"{self.folder}: client: expected a rank of 0 to {num - 1}; got {client!r}{names}")
        if self.clients.get(str(client), client) != client:
            warn(
                "ambiguous-client",
                f"{self.folder}: {client} is taken as a rank; the client of that name is {str(client)!r}",
            )
        return int(client)

    def _require_personal(self, needed: str) -> PersonalParams:
        """Return the content of `personal.npz`; `needed` names the required setting if the file is missing."""
        try:
            return self._personal_params
        except FileNotFoundError:
            expected = f"a completed run with {needed}"
            raise MissingFile(f"{self.folder / personal_file.FILE}: no such file; expected {expected}") from None

    @cached_property
    def _personal_params(self) -> PersonalParams:
        with reading(checked(self.folder / personal_file.FILE)) as path:
            return personal_file.read(path)

    def module(self, *, model: Model | None = None, data: Data | None = None, client: int | str | None = None) -> Any:
        """Return the trained PyTorch module, in eval mode; each call builds a new module.

        The module includes frozen parameters and the running means used in evaluation. Hooks repeat what the run did
        to the samples, so call it on these as you have them: a data frame, an unscaled array, or image files as
        torchvision's `ToTensor` gives them. Its `forward` and `state_dict` lack the hooks. To use it without psgdsim,
        save `torch.jit.script(module)` or `torch.export.export(module, (samples,))`, which take tensors.

        The outputs have the target's units. Classes have the order of `meaning.json`; without `loss=`, labels from 0
        to 1000 are the outputs' indices instead, and the outputs of other indices are minus infinity. With `window`,
        each row of a data frame is predicted from the earlier rows of its group, and is NaN if there are too few. For a
        forecast, add a row without a target.

        As for `save_model`, the run's data, plugins and initial weights must be where the scenario says. A plugin is
        imported only if you have run it before; import any other yourself.

        Args:
            model: the model object passed to the run, if the object cannot be imported and this result is from
                `load_run`.
            data: likewise.
            client: the client whose personal model to return, as in `client_params`.

        Raises:
            PsgdsimError: the model is not a PyTorch module or cannot be built, or the run has only personal models.

        Example:
            >>> import psgdsim
            >>> net = psgdsim.load_run("runs/net").module()  # doctest: +SKIP
        """
        from psgdsim.runs.results.trained import rebuild_module, result_params

        params = result_params(self) if client is None else self.client_params(client)
        return rebuild_module(self, params, merge_user_objects(self, model, data))

    def to_pandas(self) -> dict[str, pd.DataFrame]:
        """Return the available tables as data frames, by name: `steps`, `evals`, `links` and so on.

        Columns have the same names as in the files, except `time_s`, `start_s`, `end_s` and `bytes`, which include
        their unit.

        Raises:
            PsgdsimError: pandas is not installed.

        Example:
            >>> import psgdsim
            >>> frames = psgdsim.load_run("runs/ring").to_pandas()  # doctest: +SKIP
            >>> frames["steps"].groupby("step").loss.mean()  # doctest: +SKIP
        """
        frames = {}
        for name in TABLES:
            with suppress(MissingFile, timeline.LostTimeline):
                frames[name] = data_frame(getattr(self, name))
        return frames

    def _read_table(self, name: str) -> dict[str, np.ndarray]:
        """Read the final table, or else the partial one in `live/`."""
        self._warn_if_resumed(name)
        for _ in range(2):  # the run may end meanwhile
            with suppress(FileNotFoundError):
                return self._read_final_table(name)
            try:
                with reading(self.folder / "live" / name) as path:
                    table = read_table(path, is_growing=True)
            except FileNotFoundError:
                continue
            order = np.lexsort([table[key] for key in ("worker", "model", "rank", "step") if key in table])
            return {key: column[order] for key, column in table.items()}
        raise self._missing_file_error(name)

    def _read_final_table(self, name: str) -> dict[str, np.ndarray]:
        with reading(checked(self.folder / name)) as path:
            table = read_table(path)
        return upgrade_table(path, table, scenario_data)

    def _warn_if_resumed(self, name: str) -> None:
        """Warn that a file is newer than `summary`, which is never reloaded."""
        if isinstance(self.summary, _PartialSummary):  # its tables are expected to grow
            return
        then, now = self.summary.get("steps"), backup.read_summary(self.folder).get("steps")
        if now not in (then, None):
            warn(
                "stale-result",
                f"{self.folder}: the run was resumed after this result was read: its summary ends at step {then}, "
                f"but {name} at step {now}; use the result of resume, or psgdsim.load_run",
            )

    def _missing_file_error(self, name: str) -> MissingFile:
        status = self.summary.get("status", "ended")
        reasons = {
            "running": "the run is still running",
            "killed": "the run was killed before its end",
            "stopped": "the run was stopped",
        }
        return MissingFile(f"{self.folder / name}: no such file: {reasons.get(status, f'the run has {status}')}")


@contextmanager
def reading(path: Path) -> Iterator[Path]:
    """Raise `DamagedFile` if a block cannot parse a file; the caller decides what a missing file means."""
    try:
        yield path
    except (FileNotFoundError, NotADirectoryError):
        raise
    except OSError as error:
        raise DamagedFile(path, f"cannot be read: {error.strerror}") from None
    except (ValueError, EOFError, csv.Error, zipfile.BadZipFile, zlib.error) as error:
        raise DamagedFile(path, f"damaged, or saved by another program: {error}") from None


def merge_user_objects(run: object, model: Model | None, data: Data | None) -> UserObjects:
    """Return the model and data objects of a call; a `StoredRun` supplies its objects as defaults."""
    from psgdsim.scenario.reading.objects import wrap_objects

    held = run._objects if isinstance(run, StoredRun) else {}  # noqa: SLF001 - of this module
    return {key: replace(obj) for key, obj in held.items()} | wrap_objects(model, data)  # a copy is hashed anew


def load_run(folder: str | os.PathLike[str]) -> StoredRun:
    """Open a run folder; the run may still be running (see `summary["status"]`).

    Args:
        folder: the run folder.

    Raises:
        PsgdsimError: the folder contains no run, or a file is damaged. Large files are checked when they are read.
    """
    path, damage = Path(folder), None
    listed = read_list(path)
    check_files(path, filter(_is_read_at_once, listed), listed)
    for name in ("summary.json", "live/status.json") * 3:  # the run may end meanwhile, or be writing its status
        try:
            summary = upgrade_summary(_read_summary(path / name), path, scenario_data)
        except (FileNotFoundError, NotADirectoryError):
            continue
        except DamagedFile as error:
            damage = error
            continue
        if summary.get("status") == "running" and not is_alive(path / name):
            if name != "summary.json" and (path / "summary.json").exists():  # it has just ended
                continue
            summary["status"] = "killed"
        return StoredRun(path, summary if name == "summary.json" else _PartialSummary(summary))
    if damage is not None:
        raise damage
    checked(path / "sweep.csv")
    one_run = cli_or_python("its runs", "its runs, such as psgdsim.load_sweep(folder).runs[0]")
    sweep_hint = f"; it is a sweep: name one of {one_run}, or repeat the sweep to continue it"
    hint = sweep_hint if any((path / subfolder / "sweep.csv").exists() for subfolder in ("", "real")) else ""
    if not hint and any(path.glob("*/summary.json")):
        hint = f"; name the runs in it, such as {path / '*'}"
    if any((place / backup.SCENARIO).exists() for place in (path, path / backup.BACKUP_FOLDER)):
        hint = (
            f"; if a run was killed as it started, {cli_or_python('`psgdsim resume`', 'psgdsim.resume')} continues it"
        )
    raise PsgdsimError(f"{path}: no run here: expected a folder with summary.json{hint}")


def _is_read_at_once(name: str) -> bool:
    """Whether a file describes the run, so that any reader may need it, and is small."""
    return name.endswith((".json", ".yaml")) and name != timeline.TRACE_FILE


def _read_summary(path: Path) -> dict[str, Any]:
    with reading(path):
        summary = json.loads(path.read_bytes())
        if not isinstance(summary, dict) or "status" not in summary:
            raise ValueError("expected the summary of a run")
        for key in ("time_s", "wall_s", "steps", "samples", "world_size"):  # the folder may have no checksums
            if not isinstance(summary.get(key), int | float | None):
                raise ValueError(f"{key}: expected a number; got {summary[key]!r}")
    return summary


def load_existing_runs(folders: Iterable[Path]) -> Iterator[StoredRun]:
    """Open the runs in some folders, and skip the folders that have no results."""
    for folder in folders:
        with suppress_unless_damaged():
            yield load_run(folder)
