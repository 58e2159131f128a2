"""The best evaluated model of a run: `checkpoints/best.safetensors`.

The file's metadata identifies the saved model, so a resumed run overwrites the file only with a better model.
"""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import CheckpointError
from psgdsim.base.io import checkpoint
from psgdsim.base.output.log import logger
from psgdsim.base.types import Params
from psgdsim.core import run_checkpoints
from psgdsim.core.metrics.base import BestEvaluation

FILE: Final = Path(run_checkpoints.FOLDER, "best.safetensors")


class BestModelWriter:
    """The writer of a run folder's best model."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / FILE
        self._best: BestEvaluation | None = None
        try:
            if self._path.exists():
                self._best = BestEvaluation(**json.loads(checkpoint.read_lazily(self._path).metadata["best"]))
        except (CheckpointError, KeyError, TypeError, ValueError) as error:
            logger.info(f"{self._path}: the earlier best model cannot be read, and will be replaced: {error}")
        self._is_resumed = self._best is not None

    def save_if_better(self, best: BestEvaluation, params: Params) -> None:
        """Save a model that beats the saved model; if saving fails, warn and continue."""
        if not best.beats(self._best):
            return
        try:
            self._path.parent.mkdir(exist_ok=True)
            checkpoint.save(self._path, params, {"best": json.dumps(best._asdict())})
        except (OSError, CheckpointError) as error:
            logger.info(f"the best model is not saved: {error}; the run continues")
        else:
            self._best = best

    def discard(self) -> None:
        """Remove the model of an abandoned attempt, unless the run had one before."""
        if self._best is not None and not self._is_resumed:
            self._best = None
            with suppress(OSError):
                self._path.unlink()
                self._path.parent.rmdir()

    def summary(self) -> dict[str, Any]:
        """Return the entry for `summary.json`, if a model is saved."""
        return {} if self._best is None else {"best": self._best._asdict()}
