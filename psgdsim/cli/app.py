"""The commands. Heavy modules are imported inside each command, so that help and completion stay fast."""

from __future__ import annotations

import copy
import os
import signal
import sys
from collections.abc import Sequence
from typing import Annotated

import typer

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.output.diagnostics import check_silenced_codes
from psgdsim.base.output.wording import cli_wording
from psgdsim.base.system import platforms, shell
from psgdsim.cli import (
    calibrate,
    certs,
    classic,
    codecs,
    compare,
    dashboard,
    doctor,
    estimate,
    explain,
    export,
    fidelity,
    output,
    plan,
    plot,
    replay,
    report,
    resume,
    run,
    scenarios,
    show,
    submit,
    sweep,
    verify,
    watch,
)
from psgdsim.cli.panels import COMPARE_PANEL, MACHINES_PANEL, RUN_PANEL, TOOLS_PANEL, PanelGroup
from psgdsim.cli.process import tune_process

app = typer.Typer(
    name="psgdsim",
    cls=PanelGroup,
    help="Simulate distributed training, or run it for real over TCP, from one scenario file.",
    no_args_is_help=True,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)
EXIT_CANNOT_WRITE = 74
"""The exit code for output that cannot be written (EX_IOERR of sysexits.h)."""

ConnectOption = Annotated[str, typer.Option("--connect", metavar="HOST:PORT", help="Where the coordinator listens.")]


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the `psgdsim` command and end the process with the command's exit code.

    Args:
        arguments: the command-line arguments; by default `sys.argv[1:]`.
    """
    # Until a run installs its own handler there is nothing to save, so Ctrl-C ends the process immediately. A
    # KeyboardInterrupt could be swallowed by a library's callback.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    if arguments is None:  # the process is the command's own
        tune_process()
    output.prepare_streams()
    argv = list(shell.expand_wildcards(sys.argv[1:]) if arguments is None else arguments)
    is_debugging = "--debug" in argv
    try:
        _app_for(argv)(args=[argument for argument in argv if argument != "--debug"], prog_name="psgdsim")
    except PsgdsimError as error:
        if is_debugging:
            raise
        output.print_error(error)
        sys.exit(error.exit_code)
    except OSError as error:
        if error.filename is None:  # standard output, on a full disk or a closed pipe
            output.abandon_stdout(error)
        else:
            output.print_error(PsgdsimError(f"{error.filename}: {error.strerror}"))
        sys.exit(EXIT_CANNOT_WRITE)
    except SystemExit as ending:
        if ending.code == 128 + signal.SIGINT and os.isatty(0) and not platforms.IS_WINDOWS:
            _end_the_shells_loop()
        raise


def _app_for(argv: Sequence[str]) -> typer.Typer:
    """Return the app with only the command that is called, because typer builds the options of all that it has."""
    called = [command for command in app.registered_commands if [command.name] == argv[:1]]
    if not called:
        return app
    narrowed = copy.copy(app)
    narrowed.registered_commands, narrowed.registered_groups = called, []
    return narrowed


def _end_the_shells_loop() -> None:
    """Let Python clean up and then die of SIGINT, because a shell continues its loop after a normal exit with 130."""
    sys.excepthook = lambda *_: None
    raise KeyboardInterrupt


def _print_version(is_wanted: bool) -> None:  # noqa: FBT001 - typer calls it so
    if is_wanted:
        from psgdsim._version import __version__

        typer.echo(f"psgdsim {__version__}")
        raise typer.Exit


@app.callback()
def options(
    context: typer.Context,
    version: Annotated[  # noqa: ARG001 - its callback has handled it
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Print the version.")
    ] = False,
    debug: Annotated[bool, typer.Option("--debug", help="Show the traceback of an error.")] = False,  # noqa: ARG001
) -> None:
    """Read the options that all commands share."""
    context.with_resource(cli_wording())
    check_silenced_codes()


def worker(
    connect: ConnectOption,
    *,
    stay: Annotated[
        bool,
        typer.Option("--stay", help="Join one run after the other, until Ctrl-C; wait for each as long as it takes."),
    ] = False,
    rank: Annotated[int | None, typer.Option(min=0, help="The rank to ask for (default: the first free one).")] = None,
    site: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", help="The site whose data is on this machine, one of data.sites; default: PSGDSIM_SITE."
        ),
    ] = None,
    scenario: Annotated[
        str,
        typer.Option(metavar="FILE", help="Refuse any other scenario than this one; a site may read what it names."),
    ] = "",
    allow: Annotated[
        list[str] | None,
        typer.Option(
            metavar="PATH", help="A file, folder, module or hub model that a site may read outside its working folder."
        ),
    ] = None,
) -> None:
    """Join a real run as a worker."""
    from psgdsim.real.launchers.launch import RANK_VARIABLE, SITE_VARIABLE
    from psgdsim.real.net.token import shared_token
    from psgdsim.real.worker import daemon
    from psgdsim.real.worker import main as real_worker
    from psgdsim.real.worker.permissions import WorkerPermissions

    address = split_address(connect)
    if rank is not None:
        os.environ[RANK_VARIABLE] = str(rank)
    if site is not None:
        os.environ[SITE_VARIABLE] = site
    permissions = WorkerPermissions(scenario, allow or ())
    if scenario:
        permissions.read_pinned()  # a mistake must show now, and not when a run begins
    if stay:
        shared_token()  # likewise
        raise typer.Exit(daemon.run_daemon(*address, permissions))
    has_options = rank is not None or site is not None or permissions != WorkerPermissions()
    raise typer.Exit(real_worker.main(*address, permissions=permissions, is_started_by_hand=has_options))


def relay(connect: ConnectOption) -> None:
    """Copy multicasts for a real run."""
    from psgdsim.real.worker import relay as real_relay

    raise typer.Exit(real_relay.main(*split_address(connect)))


def client(
    ip: Annotated[str, typer.Option(help="The server's address.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(min=1, max=65535, help="The server's port.")] = 55555,
) -> None:
    """Join the run of a `psgdsim server` as a worker."""
    from psgdsim.real.worker import main as real_worker

    raise typer.Exit(real_worker.main(ip, port))


def split_address(text: str) -> tuple[str, int]:
    """Return the host and port in `HOST:PORT`; an IPv6 host is written in brackets.

    Raises:
        ScenarioError: the text is not of this form.

    Example:
        >>> split_address("[::1]:80")
        ('::1', 80)
    """
    host, _, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    if not host or not port.isdecimal() or not 1 <= int(port) <= 65535:
        raise ScenarioError(f"--connect: expected HOST:PORT, such as 127.0.0.1:55555; got {text!r}")
    return host, int(port)


for _panel, _name, _command in (
    (RUN_PANEL, "init", scenarios.init),
    (RUN_PANEL, "list", scenarios.list_parts),
    (RUN_PANEL, "check", scenarios.check),
    (RUN_PANEL, "run", run.run),
    (RUN_PANEL, "status", watch.status),
    (RUN_PANEL, "stop", watch.stop),
    (RUN_PANEL, "resume", resume.resume),
    (RUN_PANEL, "explain", explain.explain),
    (COMPARE_PANEL, "estimate", estimate.estimate),
    (COMPARE_PANEL, "plan", plan.plan),
    (COMPARE_PANEL, "sweep", sweep.sweep),
    (COMPARE_PANEL, "compare", compare.compare),
    (COMPARE_PANEL, "plot", plot.plot),
    (COMPARE_PANEL, "report", report.report),
    (COMPARE_PANEL, "dashboard", dashboard.dashboard),
    (COMPARE_PANEL, "export", export.export),
    (TOOLS_PANEL, "replay", replay.replay),
    (TOOLS_PANEL, "verify", verify.verify),
    (TOOLS_PANEL, "fidelity", fidelity.fidelity),
    (TOOLS_PANEL, "calibrate", calibrate.calibrate),
    (TOOLS_PANEL, "schema", scenarios.schema),
    (MACHINES_PANEL, "doctor", doctor.doctor),
    (MACHINES_PANEL, "submit", submit.submit),
    (MACHINES_PANEL, "certs", certs.certs),
    (MACHINES_PANEL, "server", classic.server),
    (MACHINES_PANEL, "client", client),
    (MACHINES_PANEL, "worker", worker),
):
    app.command(name=_name, rich_help_panel=_panel)(_command)
app.command(hidden=True)(relay)
app.add_typer(show.app, name="show", rich_help_panel=RUN_PANEL)
app.add_typer(codecs.app, name="codecs", rich_help_panel=TOOLS_PANEL)
