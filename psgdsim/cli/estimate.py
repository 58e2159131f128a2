"""`psgdsim estimate`: the seconds per step of a large job with each usual method."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Any

import typer

from psgdsim.base.output.terminal import stream_layout
from psgdsim.cli import output
from psgdsim.cli.scenarios import OverridesOption


def _typer_option(metavar: str, text: str, *names: str) -> Any:
    return typer.Option(*names, metavar=metavar, help=text)


def estimate(
    model: Annotated[
        str, typer.Argument(help="A size such as 8B, a config.json or its folder, a name on the hub, or a scenario.")
    ],
    *,
    sites: Annotated[int | None, _typer_option("N", "Number of data centres (default: 1).")] = None,
    gpus: Annotated[str | None, _typer_option("N,...", "GPUs in each site, or by site (default: 8).")] = None,
    device: Annotated[str | None, _typer_option("NAME,...", "Such as a100 or rtx4090 (default: h100).")] = None,
    tflops: Annotated[str | None, _typer_option("PEAK,...", "Instead, a GPU's peak for dense 16-bit matrices.")] = None,
    memory: Annotated[str | None, _typer_option("SIZE,...", "A GPU's memory, such as 48GB.")] = None,
    bandwidth: Annotated[
        str | None, _typer_option("RATE,...", "Of each site's link; with one site, of each machine's.")
    ] = None,
    latency: Annotated[
        str | None, _typer_option("TIME", "One way between sites; with one site, between machines.")
    ] = None,
    gpus_per_machine: Annotated[int | None, _typer_option("N", "GPUs that share a link (default: 8).")] = None,
    local_bandwidth: Annotated[str | None, _typer_option("RATE", "With several sites, of each machine's link.")] = None,
    tcp: Annotated[str | None, _typer_option("PRESET", "linux, nccl, gloo, or unlimited for RDMA.")] = None,
    context: Annotated[int | None, _typer_option("N", "Tokens per sequence (default: 4096).")] = None,
    batch_size: Annotated[int | None, _typer_option("N", "Sequences per GPU in a whole step.")] = None,
    global_batch_size: Annotated[int | None, _typer_option("N", "Sequences per step on all GPUs, instead.")] = None,
    accumulation: Annotated[
        int | None, _typer_option("N", "Micro-batches per step (default: fewest that fit).")
    ] = None,
    recompute: Annotated[
        bool | None, typer.Option("--recompute/--no-recompute", help="Recompute activations (default: where it helps).")
    ] = None,
    mfu: Annotated[float | None, _typer_option("SHARE", "Of its peak that a GPU reaches, such as 0.45.")] = None,
    step_time: Annotated[
        str | None, _typer_option("TIME,...", "The measured step of an island, for any model.")
    ] = None,
    lora: Annotated[int | None, _typer_option("RANK", "Train only adapters, on all linear layers.")] = None,
    stragglers: Annotated[
        str | None, _typer_option("SHARE[xFACTOR]", "Of each GPU's steps that are slow, such as 1%x2.")
    ] = None,
    mtbf: Annotated[str | None, _typer_option("TIME", "Mean time between failures of one GPU, such as 2000d.")] = None,
    tokens: Annotated[
        str | None, _typer_option("COUNT", "The length of the training, such as 15T, for its days.")
    ] = None,
    island: Annotated[int | None, _typer_option("N", "GPUs that share one model in HSDP and DiLoCo.")] = None,
    period: Annotated[int | None, _typer_option("N", "Local steps per round.")] = None,
    methods: Annotated[list[str] | None, _typer_option("NAME", "Only this row; may be repeated.", "--method")] = None,
    steps: Annotated[Path | None, _typer_option("FILE", "Calibrate with a table of workers,step_s.", "--from")] = None,
    measured_with: Annotated[str | None, _typer_option("NAME", "The method of that table, such as fsdp.")] = None,
    over: Annotated[str | None, _typer_option("[KEY=]VALUES", "Plot utilisation over 1Gbit/s..1Tbit/s, say.")] = None,
    overrides: OverridesOption = None,
    out: Annotated[Path | None, _typer_option("DIR", "The folder for each row's scenario.")] = None,
    is_json: Annotated[bool, typer.Option("--json", help="Print the rows as JSON, and the rest on stderr.")] = False,
) -> None:
    """Time a large model's step with each usual method.

    Simulates DDP, FSDP, DiLoCo and others without training, and writes each one's scenario.
    """
    from psgdsim.planning import estimate as make_estimate
    from psgdsim.scenario.sweep import read_assignments

    result = make_estimate(
        model,
        sites=sites,
        gpus=gpus,
        device=device,
        tflops=tflops,
        memory=memory,
        bandwidth=bandwidth,
        latency=latency,
        gpus_per_machine=gpus_per_machine,
        local_bandwidth=local_bandwidth,
        tcp=tcp,
        context=context,
        batch_size=batch_size,
        global_batch_size=global_batch_size,
        accumulation=accumulation,
        recompute=recompute,
        mfu=mfu,
        step_time=step_time,
        lora=lora,
        stragglers=stragglers,
        mtbf=mtbf,
        tokens=tokens,
        island=island,
        period=period,
        methods=methods or (),
        steps=steps,
        measured_with=measured_with,
        over=read_assignments([over], "--over") if over and "=" in over else over,
        overrides=overrides or (),
        out=out,
    )
    if is_json:
        output.print_json(result.to_list())
        typer.echo(result.remarks(stream_layout(sys.stderr)), err=True)
    else:
        output.show_result(result)
