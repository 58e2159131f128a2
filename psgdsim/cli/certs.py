"""`psgdsim certs`: create TLS certificates for the machines of real runs."""

from __future__ import annotations

from pathlib import Path
from shlex import quote
from typing import Annotated

import typer


def certs(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="Holds the authority, and a folder for each name.")],
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NAME]...", help="The machines; by default `all`, one certificate to share."),
    ] = None,
    *,
    days: Annotated[int, typer.Option(min=1, max=3650, help="How long the certificates are valid.")] = 365,
) -> None:
    """Make certificates that encrypt real runs.

    Only machines with a certificate from the same DIR can join. Repeat the command to add machines.
    Certificates cannot be revoked; to exclude a machine, use a new DIR.
    """
    from psgdsim.real.net.certificates import make_certificates
    from psgdsim.real.net.tls import CERTS_VARIABLE

    places = make_certificates(folder, names or ["all"], days)
    for place in places:
        typer.echo(place)
    setting = f"export {CERTS_VARIABLE}={quote(str(places[0].absolute()))}"
    typer.echo(f"give each machine its folder, and name it there: {setting}", err=True)
