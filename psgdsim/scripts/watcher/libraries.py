"""Let Lightning, transformers and DTensor code that would need GPUs run on CPU ranks."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from types import ModuleType
from typing import Any

import torch

from psgdsim.scripts.watcher.patches import Wrapper, after_import, wrap_function


def install(use_gpu: Callable[[], None]) -> None:
    """Patch each library on import; `use_gpu` is called if the script asks a library for a GPU."""
    trainer = partial(_patch_lightning, "_AcceleratorConnector", use_gpu)
    fabric = partial(_patch_lightning, "_Connector", use_gpu)
    changes: dict[str, Callable[[ModuleType], None]] = {
        "lightning.pytorch.trainer.connectors.accelerator_connector": trainer,
        "pytorch_lightning.trainer.connectors.accelerator_connector": trainer,
        "lightning.fabric.connector": fabric,
        "lightning_fabric.connector": fabric,
        "lightning.fabric.fabric": _patch_fabric_launch,
        "lightning_fabric.fabric": _patch_fabric_launch,
        "transformers.training_args": _patch_transformers,
        "torch.distributed.tensor._api": _patch_dtensor,
    }
    for name, change in changes.items():
        after_import(name, change)


def _patch_lightning(connector: str, use_gpu: Callable[[], None], module: ModuleType) -> None:
    def connect(original: Wrapper, self: Any, *args: Any, **settings: Any) -> None:
        if settings.get("accelerator") in ("gpu", "cuda", "mps"):
            use_gpu()
        if settings.get("accelerator") in ("gpu", "cuda", "mps", "auto"):
            settings["accelerator"] = "cpu"
        devices = settings.get("devices")
        if devices in ("auto", -1, "-1") or isinstance(devices, list | tuple):
            settings["devices"] = int(os.environ["LOCAL_WORLD_SIZE"])
        original(self, *args, **settings)

    if hasattr(module, connector):
        wrap_function(getattr(module, connector), "__init__")(connect)


def _patch_fabric_launch(module: ModuleType) -> None:
    """Launch as `fabric run` would, for a script that does not call `launch`."""

    def launch(_original: Wrapper, fabric: Any) -> None:
        if not fabric._launched:
            fabric.launch()

    if hasattr(module.Fabric, "_validate_launched"):
        wrap_function(module.Fabric, "_validate_launched")(launch)


def _patch_transformers(module: ModuleType) -> None:
    @wrap_function(module.TrainingArguments, "__post_init__")
    def complete(original: Wrapper, arguments: Any) -> None:
        arguments.use_cpu = True
        arguments.ddp_backend = "gloo"
        arguments.tf32 = None
        if arguments.fp16:  # of the same size, and without the scaler that needs a GPU
            arguments.fp16, arguments.bf16 = False, True
        original(arguments)


def _patch_dtensor(module: ModuleType) -> None:
    """Provide `rand` and `randn`, which a mesh of CPUs lacks: all ranks draw the whole, and each keeps its part."""
    generator = torch.Generator().manual_seed(0)

    def make(
        original: Wrapper, op: Any, size: Any, device_mesh: Any = None, placements: Any = None, **kwargs: Any
    ) -> Any:
        if op not in (torch.rand, torch.randn):
            return original(op, size, device_mesh, placements, **kwargs)
        whole = op(size, generator=generator, **kwargs)
        return module.distribute_tensor(whole, device_mesh, placements, src_data_rank=None)

    if hasattr(module, "_dtensor_init_helper"):
        wrap_function(module, "_dtensor_init_helper")(make)
