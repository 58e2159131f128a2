"""`psgdsim codecs`: measure the size, error and speed of codecs on this machine.

Read `bench` first, which builds and measures the codecs. This module prints the measurements.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from psgdsim.base.errors import PsgdsimError, explain_os_error, value_errors_as
from psgdsim.base.output.display import TextTable
from psgdsim.cli import output

if TYPE_CHECKING:
    from psgdsim.cli.codecs.bench import CodecMeasurement

app = typer.Typer(help="Measure codecs on this machine.", no_args_is_help=True)

_SIZE_COLUMNS = ("codec", "bits/value", "error", "bias")
_SPEED_COLUMNS = ("codec", "encode GB/s", "of copy", "decode GB/s", "of copy", "on link", "faster below")


@app.callback()
def codecs() -> None:
    """Keep `bench` a subcommand although it is the only one."""


@app.command()
def bench(
    *,
    dim: Annotated[int, typer.Option(min=1, metavar="D", help="Length of the vector.")] = 2**20,
    specs: Annotated[
        list[str] | None,
        typer.Option(
            "--codec", metavar="SPEC", help="A name, or such as '{kind: top_k, ratio: 0.1}'; repeatable. Default: all."
        ),
    ] = None,
    plugins: Annotated[
        list[str] | None, typer.Option("--plugin", metavar="MODULE", help="A module with your own codecs; repeatable.")
    ] = None,
    link: Annotated[
        str, typer.Option(metavar="BANDWIDTH", help="Link bandwidth for the comparison with uncompressed values.")
    ] = "1 Gbit/s",
    json_file: Annotated[Path | None, typer.Option("--json", metavar="FILE", help="Write the numbers there.")] = None,
    picture: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Draw errors against bits: .png, .svg or .pdf.")
    ] = None,
) -> None:
    """Measure size, error and speed of codecs.

    The input is a Gaussian vector, or a matrix for codecs that use shapes.

    Throughput is in GB/s of float32 input; `of copy`: relative to a memory copy. `on link`: speed-up of a message over
    uncompressed values, with encoding and decoding. `faster below`: the codec pays on links slower than this.
    """
    from psgdsim.base.units import BANDWIDTH
    from psgdsim.cli.codecs.bench import default_specs, label_of, measure_all, read_codec
    from psgdsim.runs.results.outputs import check_output, write_output
    from psgdsim.scenario.parts.families import import_plugin

    if json_file is not None:
        check_output(json_file, signature=r'^\[\s+{\s+"codec": .*\s+"dim": ')
    if picture is not None:
        check_output(picture)
    with value_errors_as(PsgdsimError, "--link: "):
        bandwidth = BANDWIDTH.parse(link)
    for module in plugins or ():
        import_plugin(module)
    chosen = {spec: read_codec(spec) for spec in (specs or default_specs())}
    labels = {spec: label_of(spec) for spec in chosen}
    width = min(40, max(map(len, ["codec", *labels.values()])))
    sizes = output.StreamingTable(_SIZE_COLUMNS, (width, 10, 10, 10), right=(1, 2, 3))
    rows = []
    for row in measure_all(chosen, dim):
        rows.append(row)
        sizes.add(labels[row.codec], f"{row.bits:.4g}", f"{row.error:.3g}", f"{row.bias:.2g}")
    speeds = [(labels[row.codec], *_speed_cells(row, bandwidth)) for row in rows]
    output.show("", TextTable(_SPEED_COLUMNS, speeds, right=range(1, len(_SPEED_COLUMNS))))
    if json_file is not None:
        text = json.dumps([row.document(bandwidth) for row in rows], indent=2) + "\n"
        with explain_os_error(f"{json_file}: cannot be written"):
            write_output(json_file, text)
    if picture is not None:
        from psgdsim.report.plots.codecs import plot_codecs
        from psgdsim.report.plots.files import save_plot

        save_plot(plot_codecs({row.codec: (row.bits, row.error) for row in rows}), picture)


def _speed_cells(row: CodecMeasurement, bandwidth: float) -> tuple[str, ...]:
    from psgdsim.base.units import BANDWIDTH

    return (
        f"{row.encode_rate / 1e9:.3g}",
        f"{row.copy_time / row.encode_time:.2g}",
        f"{row.decode_rate / 1e9:.3g}",
        f"{row.copy_time / row.decode_time:.2g}",
        f"{row.speedup(bandwidth):.3g} x",
        BANDWIDTH.format(float(f"{row.break_even:.3g}")) if row.break_even else "never",
    )
