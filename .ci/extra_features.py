"""Use the feature of one extra, in an environment that has no other: `python extra_features.py EXTRA`."""

import functools
import hashlib
import http.server
import importlib
import os
import subprocess
import sys
import threading
import zipfile
from pathlib import Path
from typing import Any

SUPPORT = Path(__file__).resolve().parents[1] / "tests/support"
SCENARIO = {
    "name": "tiny",
    "world_size": 2,
    "model": "softmax_regression",
    "data": "digits",
    "batch_size": 4,
    "optimizer": {"kind": "sgd", "learning_rate": 0.1},
    "strategy": "all_reduce",
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 us"},
    "compute": {"kind": "constant", "time": "1 ms"},
    "max_steps": 2,
}
TABLE = {"x": [row / 10 for row in range(60)], "label": ["a", "b"] * 30}
OFFLINE = {
    "MLFLOW_DISABLE_TELEMETRY": "true",
    "MLFLOW_TRACKING_URI": "sqlite:///mlflow.db",
    "WANDB_MODE": "offline",
    "WANDB_ERROR_REPORTING": "false",
    "WANDB_X_DISABLE_META": "true",
    "WANDB_X_DISABLE_MACHINE_INFO": "true",
}


def _train(**changes: Any) -> Any:
    import psgdsim

    run = psgdsim.run(SCENARIO | changes, out="run")
    assert run.summary["status"] == "completed"
    return run


def _python(*arguments: str) -> None:
    subprocess.run([sys.executable, "-m", *arguments], check=True)


def _export(tracker: str) -> None:
    _train()
    _python("psgdsim", "export", "run", "--to", tracker)


def _jax_module(library: str) -> None:
    sys.path.append(str(SUPPORT))
    rows = [f"{x},{label}\n" for x, label in zip(*TABLE.values(), strict=True)]
    Path("table.csv").write_text("x,label\n" + "".join(rows), encoding="utf-8")
    data = {"kind": "table", "path": "table.csv", "target": "label"}
    _train(plugins=["own_parts.library_models"], data=data, model={"kind": "library_for_test", "library": library})


def _notebook() -> None:
    import nbclient
    from nbformat import v4

    cell = v4.new_code_cell(f"import psgdsim\npsgdsim.run({SCENARIO})")
    nbclient.execute(v4.new_notebook(cells=[cell]))


def _notebooks() -> None:
    _python("jupyterlab", "--version")
    _notebook()
    _train().to_pandas()


def _xlsx() -> None:
    """Write the least that a workbook has: the extra only reads them."""
    rows = (
        "".join(f'<c t="inlineStr"><is><t>{cell}</t></is></c>' for cell in row)
        for row in [list(TABLE), *zip(*TABLE.values(), strict=True)]
    )
    parts = {
        "_rels/.rels": '<Relationships><Relationship Id="a" Type="x/relationships/officeDocument" '
        'Target="xl/workbook.xml"/></Relationships>',
        "xl/workbook.xml": '<workbook xmlns:r="r"><sheets><sheet name="a" r:id="a"/></sheets></workbook>',
        "xl/_rels/workbook.xml.rels": '<Relationships><Relationship Id="a" Type="x/relationships/worksheet" '
        'Target="worksheets/a.xml"/></Relationships>',
        "xl/worksheets/a.xml": f"<worksheet><sheetData><row>{'</row><row>'.join(rows)}</row></sheetData></worksheet>",
    }
    with zipfile.ZipFile("table.xlsx", "w") as archive:
        for name, content in parts.items():
            archive.writestr(name, content)
    _train(data={"kind": "table", "path": "table.xlsx", "target": "label"})


def _dask() -> None:
    from distributed import Client

    import psgdsim

    with Client(host="127.0.0.1", protocol="tcp", processes=False, n_workers=1, dashboard_address="127.0.0.1:0"):
        sweep = psgdsim.sweep(SCENARIO, {"max_steps": [3]}, executor="dask", out="sweep")
    assert [run.summary["steps"] for run in sweep.runs] == [3]


def _text() -> dict[str, Any]:
    """Write a text and its tokenizer, and return their data set."""
    from tokenizers import Tokenizer, models, pre_tokenizers

    tokenizer = Tokenizer(models.WordLevel({"a": 0, "b": 1, "c": 2}, unk_token="c"))  # noqa: S106 - no password
    tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
    tokenizer.save("tokenizer.json")
    Path("text.txt").write_text("a b c\n" * 1000, encoding="utf-8")
    return {"kind": "text", "path": "text.txt", "tokenizer": "tokenizer.json", "context": 8}


def _torch() -> None:
    from torch import nn

    import psgdsim

    model = psgdsim.models.from_torch(lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 10)))
    assert psgdsim.run(SCENARIO, model=model).summary["status"] == "completed"


def _hugging_face() -> None:
    from transformers import GPT2Config, GPT2LMHeadModel

    GPT2LMHeadModel(GPT2Config(vocab_size=3, n_embd=8, n_layer=1, n_head=1)).save_pretrained("model")
    _train(model={"kind": "hugging_face", "name": "model", "lora": {"rank": 2}}, data=_text())


def _privacy() -> None:
    run = _train(strategy={"kind": "fedavg", "client_fraction": 1.0, "privacy": {"clip": 1.0, "noise": 1.0}})
    assert run.summary["final"]["epsilon"] > 0


def _faults() -> None:
    _train(checkpoint={"every": "1 step"})
    _python("psgdsim", "check", "run/scenario.yaml", "--faults", "1")


def _download() -> None:
    from psgdsim.data.reading import download
    from psgdsim.data.reading.files import DataFile

    content = b"samples"
    Path("served").write_bytes(content)
    server = http.server.HTTPServer(("127.0.0.1", 0), http.server.SimpleHTTPRequestHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    file = DataFile("served", len(content), hashlib.sha256(content).hexdigest())
    url = f"http://127.0.0.1:{server.server_port}/served"
    assert download._download(url, file, Path("cache/served")) == content  # noqa: SLF001 - data sets have fixed checksums


FEATURES = {
    "dask": _dask,
    "download": _download,
    "equinox": functools.partial(_jax_module, "equinox"),
    "faults": _faults,
    "flax": functools.partial(_jax_module, "flax.nnx"),
    "haiku": functools.partial(_jax_module, "haiku"),
    "hugging-face": _hugging_face,
    "mlflow": functools.partial(_export, "mlflow"),
    "notebook": _notebook,
    "notebooks": _notebooks,
    "pandas": lambda: _train().to_pandas(),
    "privacy": _privacy,
    # Only imported: Ray's head node asks cloud metadata services where it runs.
    "ray": lambda: importlib.import_module("ray.util.scheduling_strategies").NodeAffinitySchedulingStrategy,
    "tensorboard": functools.partial(_export, "tensorboard"),
    "tokenizers": lambda: _train(model="transformer", data=_text()),
    "torch": _torch,
    "wandb": functools.partial(_export, "wandb"),
    "xlsx": _xlsx,
    "zstd": lambda: _train(strategy="parameter_server", codec={"kind": "compressed", "codec": "identity"}),
}

if __name__ == "__main__":
    os.environ.update(OFFLINE)
    FEATURES[sys.argv[1]]()
