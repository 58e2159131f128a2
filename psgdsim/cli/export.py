"""`psgdsim export`: runs and sweeps in experiment trackers, and trained models in files."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Final

import typer

from psgdsim.base.errors import ScenarioError
from psgdsim.cli import output
from psgdsim.cli.scenarios import FoldersArgument, PluginsOption, import_plugins

TRACKERS: Final = "tensorboard|mlflow|wandb"
FORMATS: Final = "safetensors|hugging_face|peft"


def export(
    folders: FoldersArgument,
    *,
    to: Annotated[
        list[str],
        typer.Option(
            metavar="NAME",
            help=f"A tracker, repeatable: {TRACKERS.replace('|', ', ')}. Or a format: {FORMATS.replace('|', ', ')}.",
        ),
    ],
    out: Annotated[Path | None, typer.Option(metavar="PATH", help="The file or folder to save a model in.")] = None,
    best: Annotated[bool, typer.Option("--best", help="Save the model of evaluate.keep_best, not the last.")] = False,
    client: Annotated[
        str | None, typer.Option(metavar="NAME", help="Save this client's personal model; its rank if it has no name.")
    ] = None,
    plugins: PluginsOption = None,
) -> None:
    """Add runs to a tracker, or save a trained model.

    An active run is followed until it ends, as with `psgdsim run --track`. A model is saved with its frozen
    parameters: as one safetensors file, as a folder for transformers, or as an adapter for peft. A folder is
    loaded again, and kept only if its outputs match the trained model's.
    """
    from psgdsim.runs.export import export as export_run
    from psgdsim.runs.export import save_model

    if out is not None or best or client is not None or set(to) & set(FORMATS.split("|")):
        if out is None or len(folders) > 1 or len(to) > 1:
            raise ScenarioError("to save a model, expected one run folder, one format and --out")
        import_plugins(plugins)
        save_model(folders[0], out, to[0], best=best, client=client, announce=output.show)
        output.show(f"wrote {out}")
        return
    for folder in folders:
        export_run(folder, to, announce=output.show)
