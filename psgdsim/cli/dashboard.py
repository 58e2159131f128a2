"""`psgdsim dashboard`: serve live reports of runs."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.log import logger


def dashboard(
    folder: Annotated[
        Path, typer.Argument(metavar="FOLDER", help="A folder with runs and sweeps, or one of them.")
    ] = Path("runs"),
    *,
    port: Annotated[int, typer.Option(min=0, max=65535, help="The port; 0 for any free one.")] = 0,
    host: Annotated[
        str, typer.Option(help="The address to listen on; 127.0.0.1 admits this machine only.")
    ] = "127.0.0.1",
) -> None:
    """Watch runs and sweeps in a browser.

    Shows running and finished runs, until Ctrl-C.
    """
    if not folder.is_dir():
        raise PsgdsimError(f"{folder}: no such folder; expected one that runs are written to")
    from psgdsim.report.html.server import DashboardServer, exposure_warning

    with DashboardServer(folder, host, port) as server:
        if warning := exposure_warning(str(server.server_address[0])):
            logger.warning(warning)
        typer.echo(server.address)
        server.serve_forever()
