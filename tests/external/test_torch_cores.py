"""PyTorch's gradients side by side in forks, and its devices as far as a CPU can show."""

from __future__ import annotations

import collections
import contextlib
import os
import signal
import time
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

import psgdsim
from psgdsim import data, models
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.models.base import ModelContext
from psgdsim.models.host import PROCESSES_VARIABLE, HostCall
from psgdsim.models.pytorch import devices
from psgdsim.models.pytorch.user_loss import UserLossNetwork
from psgdsim.sim.values import fork_pool

torch = pytest.importorskip("torch")
nn = torch.nn

FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}


class Noisy(torch.utils.data.Dataset):
    def __len__(self):
        return 140

    def __getitem__(self, index):
        return torch.rand(4) + np.random.rand() + index % 2, index % 2


def make():
    return nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Dropout(0.3), nn.Linear(8, 2))


def entropy(net, batch):
    return nn.functional.cross_entropy(net(batch[0]), batch[1])


def children():
    return {pid for file in Path("/proc/self/task").glob("*/children") for pid in file.read_text("ascii").split()}


@pytest.fixture
def run(tiny, tmp_path, monkeypatch):
    """Run a loss on some processes, which are forked at once; none may be left."""
    monkeypatch.setattr(fork_pool, "WARM_UP_SECONDS", 0)
    bare = {key: value for key, value in tiny.items() if key not in ("model", "data")}
    bare |= {"batch_size": 4, "max_steps": 2, "evaluate": {"every": None, "max_rows": 8}}
    numbers = iter(range(100))

    def call(num, loss=entropy, samples=None, **changes):
        monkeypatch.setenv(PROCESSES_VARIABLE, str(num))
        objects = {
            "model": models.from_torch(make, loss=loss),
            "data": data.from_torch(samples or Noisy(), drop_last=True),
        }
        before = children()
        result = psgdsim.run(bare | changes, **objects, out=tmp_path / str(next(numbers)), check=False)
        assert children() <= before
        return result

    return call


@pytest.mark.parametrize(
    "changes",
    [
        {"strategy": {"kind": "all_reduce", "bucket_size": "64 B"}, "loss": None},
        {"strategy": FEDAVG | {"accumulation": 2}, "codec": {"kind": "power_sgd", "rank": 1}},
        {"strategy": {"kind": "diloco", "period": 2}, "timed_as": {"parameters": 10**6}},
        {"strategy": {"kind": "parameter_server", "sync": "async"}, "on_nonfinite": "skip"},
        {"strategy": {"kind": "fedbuff", "buffer_size": 2}, "checkpoint": {"every": "1 step"}},
        {"strategy": {"kind": "all_reduce"}, "world_size": 34, "batch_size": 2, "execution": "batched"},
    ],
    ids=["buckets", "fedavg", "timed_as", "async", "fedbuff", "vectorized"],
)
def test_the_results_do_not_depend_on_the_number_of_processes(changes, run):
    alone, several = (run(num, **changes).summary for num in (1, 3))
    assert (alone["status"], alone["engine"] == "vectorized") == ("completed", "world_size" in changes)
    for key in ("params_sha256", "final", "time_s", "bytes"):
        assert several[key] == alone[key]


@pytest.mark.parametrize(
    "changes",
    [
        {"strategy": {"kind": "all_reduce"}, "compute": {"kind": "constant", "time": "0 s"}, "max_steps": 12},
        {"strategy": {"kind": "local_sgd", "period": 2}, "max_steps": 12},
        {
            "strategy": FEDAVG,
            "data": {"partition": {"kind": "power_law", "sigma": 1, "min_samples": 8}},
            "max_steps": 1,
        },
        {"world_size": 34, "batch_size": 2, "max_steps": 1, "execution": "batched"},
    ],
    ids=["all_reduce", "local_sgd", "unequal clients", "vectorized"],
)
def test_gradients_are_computed_at_the_same_time(changes, run, tmp_path):
    parent, met = os.getpid(), tmp_path / "met"

    def loss(net, batch):
        """In a fork, wait a while for another one that is in here too."""
        if os.getpid() != parent and net.training and not met.exists():
            (own := tmp_path / f"in {os.getpid()}").touch()
            for _ in range(50):
                if len([*tmp_path.glob("in *")]) > 1:
                    met.touch()
                time.sleep(0 if met.exists() else 0.01)
            own.unlink()
        return entropy(net, batch)

    assert run(2, loss, **changes).summary["status"] == "completed"
    assert met.exists()


def test_no_more_forks_start_than_the_memory_allows(monkeypatch):
    def compute(call):
        np.ones(2**23).sum()  # 64 MiB, in pages that the fork does not have yet
        time.sleep(0.02)
        call.outputs["pid"][...] = os.getpid()

    def num_forks(nbytes):
        monkeypatch.setattr(fork_pool, "memory_budget", lambda: fork_pool.resident_nbytes() + 2 * nbytes)
        calls = [HostCall("pid", {}, {"pid": np.zeros((), int)}) for _ in range(16)]
        with contextlib.closing(fork_pool.ForkPool(compute, 4)) as pool:
            pool.run(calls)
        return len({int(call.outputs["pid"]) for call in calls} - {os.getpid()})

    monkeypatch.setattr(fork_pool, "WARM_UP_SECONDS", 0)
    assert (num_forks(2**26), num_forks(2**40)) == (1, 4)


def test_forks_have_positions_of_their_own_in_a_datasets_open_file(run, tmp_path):
    np.random.default_rng(0).random((140, 4), np.float32).tofile(tmp_path / "rows")

    class Rows(Noisy):
        def __getitem__(self, index):
            file.seek(16 * index)
            time.sleep(0.001)
            return torch.frombuffer(bytearray(file.read(16)), dtype=torch.float32), index % 2

    with (tmp_path / "rows").open("rb", buffering=0) as file:
        alone, several = (run(num, samples=Rows(), max_steps=4).summary["params_sha256"] for num in (1, 3))
    assert alone == several is not None


def test_an_error_in_a_fork_is_one_line_and_keeps_the_last_model(run, tmp_path):
    def loss(net, batch):
        if (tmp_path / "broken").exists():
            raise OSError("image file\nis truncated")
        return entropy(net, batch)

    objects = {"model": models.from_torch(make, loss=loss), "data": data.from_torch(Noisy(), drop_last=True)}
    whole = run(3, loss)
    failed = psgdsim.run(
        whole.folder / "scenario.yaml",
        **objects,
        overrides="max_steps=9",
        out=tmp_path / "failed",
        check=False,
        progress=lambda _time, step, *_: step < 2 or (tmp_path / "broken").touch(),
    )
    assert "model: OSError: image file is truncated (" in str(failed.error)
    assert failed.summary["steps"] in (2, 3)
    assert all(np.isfinite(array).all() for array in failed.params.values())


def test_a_fork_that_dies_is_one_clear_error(run):
    parent = os.getpid()
    result = run(
        2, lambda net, batch: entropy(net, batch) if os.getpid() == parent else os.kill(os.getpid(), signal.SIGKILL)
    )
    assert "a process that computed it ended with SIGKILL, perhaps for lack of memory" in str(result.error)
    with pytest.raises(PsgdsimError, match="PROCESSES: expected a number of processes, at least 1; got 'all'"):
        run("all")


def test_threads_within_a_gradient_work_in_forks(run, monkeypatch):
    def loss(net, batch):
        return entropy(net, batch) + 0 * torch.ones(2**18).exp().sum() + torch.get_num_threads()

    monkeypatch.setenv("OMP_NUM_THREADS", "2")
    alone, several = (run(num, loss).summary["final"]["test_loss"] for num in (1, 2))
    assert 2 < alone == several


# --- devices ------------------------------------------------------------------------------------------------------


def test_the_module_and_its_batch_go_to_the_best_device(monkeypatch):
    pair, seen = collections.namedtuple("Pair", "rows name"), []
    packed = nn.utils.rnn.pack_sequence([torch.ones(2, 4)])
    batch = collections.OrderedDict(x=[pair(torch.ones(2, 4), "text")], packed=packed, size=3)

    def loss(net, batch):
        seen.append(batch)
        return net(batch["x"][0].rows).sum()

    monkeypatch.setattr(devices, "usable_accelerator", lambda: torch.device("meta"))
    problem = ModelContext(
        np.arange(2), np.arange(2), 0, reader=psgdsim.base.types.TorchSampleReader(lambda ids: batch)
    )
    networks = [UserLossNetwork(nn.Linear(4, 2), problem, device, loss, {}) for device in (None, "cpu")]
    assert [each.module.weight.device.type for each in networks] == ["meta", "cpu"]
    assert (seen[0]["x"][0].rows.is_meta, seen[0]["packed"].data.is_meta) == (True, True)
    assert (type(seen[0]), seen[0]["x"][0].name, seen[0]["size"]) == (collections.OrderedDict, "text", 3)
    assert seen[1] is batch


def test_a_module_that_is_on_an_accelerator_stays_there():
    second = torch.device("cuda", 1)
    module = SimpleNamespace(parameters=lambda: [SimpleNamespace(device=second)])
    assert (devices.choose_device(None, module), devices.choose_device("cpu", module).type) == (second, "cpu")


def test_an_accelerator_is_seeded_and_deterministic_within_a_call(monkeypatch):
    log, cudnn = [], torch.backends.cudnn
    backend = SimpleNamespace(
        manual_seed=log.append, get_rng_state=lambda _: "old", set_rng_state=lambda old, _: log.append(old)
    )
    monkeypatch.setattr(torch, "get_device_module", lambda _: backend)
    monkeypatch.setattr(cudnn, "benchmark", True)
    with devices.torch_scope(7, torch.device("cuda")):
        assert (log, cudnn.deterministic, cudnn.benchmark) == ([7], True, False)
    assert (log, cudnn.deterministic, cudnn.benchmark) == ([7, "old"], False, True)


def test_a_run_names_its_device_and_leaves_its_memory_to_pytorch(tiny, tmp_path, monkeypatch):
    monkeypatch.delenv("XLA_PYTHON_CLIENT_PREALLOCATE", raising=False)
    monkeypatch.setattr(devices, "device_name", lambda _: "cuda (stand-in)")
    model, said = models.from_torch(make, loss=entropy), []
    assert os.environ["XLA_PYTHON_CLIENT_PREALLOCATE"] == "false"
    result = psgdsim.run(tiny, model=model, data=data.from_torch(Noisy()), out=tmp_path / "run", announce=said.append)
    assert "model: PyTorch computes on cuda (stand-in)" in said
    assert result.summary["devices"] == ["cuda (stand-in)"]
    with pytest.raises(ScenarioError, match=r"device: PyTorch cannot use 'cuda:7' \(.*\); it has 'cpu'"):
        psgdsim.run(tiny, model=models.from_torch(make, device="cuda:7"), out=tmp_path / "other")


def test_a_real_rank_whose_pytorch_has_the_gpu_needs_no_cuda_in_jax(monkeypatch):
    from psgdsim.real.worker.main import _describe_device

    monkeypatch.setenv("PSGDSIM_DEVICE", "cuda:0")
    assert _describe_device(SimpleNamespace(device="cuda (stand-in)"), is_alone=True).device == "cuda (stand-in)"
    with pytest.raises(PsgdsimError, match="jax cannot use cuda:0"):
        _describe_device(None, is_alone=True)


@pytest.mark.parametrize(("frozen_width", "most_rows"), [(1, 500), (2000, 64)])
def test_a_module_is_evaluated_in_batches_that_suit_its_size(frozen_width, most_rows, tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(PROCESSES_VARIABLE, "1")
    sizes = set()

    def make_module():
        backbone = nn.Linear(512, frozen_width).requires_grad_(False)
        backbone.register_forward_pre_hook(lambda _, inputs: sizes.add(len(inputs[0])))
        return nn.Sequential(backbone, nn.Linear(frozen_width, 2))

    inputs = np.random.default_rng(0).normal(size=(1064, 512)).astype("float32")
    labels = (inputs[:, 0] > 0).astype(int)
    train, test = (inputs[:64], labels[:64]), (inputs[64:], labels[64:])
    bare = {key: value for key, value in tiny.items() if key not in ("model", "data")} | {"max_steps": 1}
    run = psgdsim.run(bare, model=models.from_torch(make_module), data=(train, test), quiet=True)
    assert max(sizes) == most_rows
    loss = nn.functional.cross_entropy(run.module()(torch.tensor(test[0])), torch.tensor(test[1]))
    assert run.summary["final"]["test_loss"] == pytest.approx(loss.item(), rel=1e-5)
