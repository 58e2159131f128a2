"""Sweeps and plans whose runs are computed in the test's process, which saves the start of a worker."""

import importlib
import json
from contextlib import nullcontext

from psgdsim.runs import worker
from psgdsim.runs.sweeps.executors import SweepExecutor
from psgdsim.runs.sweeps.workers import build_request


class InProcess:
    """A sweep's worker without a process of its own."""

    def run(self, job, mode, out):
        request = worker.RunRequest(**json.loads(build_request(job, mode, out).to_json_line()))
        return worker._handle_request(request).error

    def stop(self):
        pass


def sweep_in_process(monkeypatch):
    executor = SweepExecutor(1, lambda _lock: InProcess())
    for module in ("psgdsim.runs.sweeps.run", "psgdsim.planning.command"):
        monkeypatch.setattr(importlib.import_module(module), "use_executor", lambda _name: nullcontext(executor))
