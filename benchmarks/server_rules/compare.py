"""Compare the methods in `published.py` with public implementations, with real mode, and with a resumed run.

    python benchmarks/server_rules/compare.py [--clones FOLDER] [--methods NAME ...] [--modes sim real]

FOLDER has clones of JYWa/FedNova, Divyansh03/FedExP, yuetan031/FedProto and zhmzm/FLTrust_pytorch. Their functions and
training loops run unchanged, on our model and data, and on the CPU.
"""

import argparse
import ast
import contextlib
import copy
import inspect
import io
import tempfile
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
import published
import torch
from published import CLIENTS, METHODS, Net
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.utils.data import DataLoader

import psgdsim

ROUNDS, RATE = 6, 0.1


def load(space, path, keep=lambda node: isinstance(node, ast.FunctionDef | ast.ClassDef)):
    """Execute some statements of a file in a namespace, by default its definitions."""
    tree = ast.parse(path.read_text(encoding="utf-8"))
    body = [inner for node in tree.body for inner in (node.body if isinstance(node, ast.If) else [node]) if keep(inner)]
    exec(compile(ast.Module(body, []), str(path), "exec"), space)
    return SimpleNamespace(**space)


def common_names():
    """Return the imports that the authors' files expect; they use nothing of a mock."""
    nn, data = torch.nn, torch.utils.data
    names = {"torch": torch, "nn": nn, "F": nn.functional, "np": np, "copy": copy, "tqdm": iter}
    names |= {"DataLoader": DataLoader, "Dataset": data.Dataset, "transforms": mock.Mock()}
    return names | {"parameters_to_vector": parameters_to_vector, "vector_to_parameters": vector_to_parameters}


def is_loop_over(name):
    """Return a test for the loop whose variable has this name."""
    return lambda node: isinstance(node, ast.For) and getattr(node.target, "id", "") == name


def their_fednova(folder):
    """Run the authors' optimizer, with a thread for each of their processes."""
    barrier, tensors = threading.Barrier(len(CLIENTS)), {}

    def all_reduce(tensor, **_):
        tensors[threading.get_ident()] = tensor.clone()
        barrier.wait()
        total = sum(tensors.values())
        barrier.wait()
        tensor.copy_(total)

    space = common_names() | {"dist": mock.Mock(all_reduce=all_reduce), "Optimizer": torch.optim.Optimizer}
    space["required"] = object()
    load(space, folder / "FedNova/comm_helpers.py")
    theirs = load(space, folder / "FedNova/distoptim/FedNova.py")

    def client(samples):
        net = Net()
        optimizer = theirs.FedNova(net.parameters(), len(samples) / sum(map(len, CLIENTS)), 0, lr=RATE, momentum=0.9)
        for _ in range(ROUNDS):
            for inputs, targets in DataLoader(samples, 8):
                optimizer.zero_grad()
                torch.nn.functional.cross_entropy(net(inputs), targets).backward()
                optimizer.step()
            optimizer.average()
        return net

    with mock.patch.object(torch.Tensor, "cuda", lambda tensor: tensor), ThreadPoolExecutor(len(CLIENTS)) as threads:
        return list(threads.map(client, CLIENTS))[:1]


def their_fedexp(folder):
    """Run the loop of the authors' script."""
    space = common_names()
    load(space, folder / "FedExP/util_general.py")
    sizes = np.array([len(samples) for samples in CLIENTS])
    args = {"bs": 99, "cp": 3, "device": "cpu", "rounds": ROUNDS - 1, "num_participating_clients": 3}
    space |= {"args": args, "algs": ["fedexp"], "dict_results": {}, "filename": "", "net_glob_org": Net(), "n": 3}
    space |= {"p": sizes / sizes.sum(), "dataset": "", "dataset_train": CLIENTS, "dataset_test_global": CLIENTS[0]}
    space |= {"decay": 0.998, "weight_decay": 1e-4, "use_gradient_clipping": True, "max_norm": 10}
    space |= {"print_every_test": 99, "print_every_train": 99, "filename_txt": "log.txt", "csv": mock.Mock()}
    for name, value in {"eta_l": RATE, "eta_g": "adaptive", "epsilon": 1e-3, "mu": 0}.items():
        space[f"{name}_algs"] = {"fedexp": value}
    return [load(space, folder / "FedExP/main.py", is_loop_over("alg")).net_glob]


class WithPrototypes(Net):
    """The interface of the models of FedProto's authors."""

    def forward(self, inputs):
        """Return the log-probabilities and the features."""
        return super().forward(inputs).log_softmax(1), self.features(inputs)


def their_fedproto(folder):
    """Run the authors' local update and their two aggregations."""
    space = common_names()
    load(space, folder / "FedProto/lib/utils.py")
    theirs = load(space, folder / "FedProto/lib/update.py")
    args = SimpleNamespace(
        device="cpu", local_bs=8, optimizer="sgd", lr=RATE, train_ep=1, ld=1, num_classes=3, verbose=0
    )
    nets, prototypes = [WithPrototypes() for _ in CLIENTS], []
    for number in range(ROUNDS):
        sent = {}
        for rank, (net, samples) in enumerate(zip(nets, CLIENTS, strict=True)):
            client = theirs.LocalUpdate(args, samples, range(len(samples)))
            client.trainloader = DataLoader(samples, 8)
            sent[rank] = theirs.agg_func(client.update_weights_het(args, rank, prototypes, net, number)[-1])
        prototypes = theirs.proto_aggregation(sent)
    return nets


def their_fltrust(folder):
    """Run the loop of the implementation's server."""
    space, net = common_names(), Net()
    theirs = load(space, folder / "FLTrust_pytorch/src/clients.py")
    group = object.__new__(theirs.ClientsGroup)  # its constructor reads MNIST
    group.dev, group.central_data = "cpu", DataLoader(published.ROOT, 99)
    group.clients_set = {f"client{rank}": theirs.client(samples, "cpu") for rank, samples in enumerate(CLIENTS)}
    args = {"num_comm": ROUNDS, "num_of_clients": 3, "epoch": 3, "batchsize": 99, "val_freq": 99, "save_freq": 99}
    space |= {"args": args, "myClients": group, "net": net, "num_in_comm": 3, "loss_func": space["F"].cross_entropy}
    space |= {"opti": torch.optim.SGD(net.parameters(), RATE), "global_parameters": copy.deepcopy(net.state_dict())}
    load(space, folder / "FLTrust_pytorch/src/FLTrustServer.py")
    net.load_state_dict(
        load(space, folder / "FLTrust_pytorch/src/FLTrustServer.py", is_loop_over("i")).global_parameters
    )
    return [net]


def count_lines(function):
    """Return the lines of a function without its docstring."""
    return len(inspect.getsourcelines(function)[0]) - 1


def resumed(name, mode):
    """Return a method's run that was ended after half of its rounds, and resumed."""
    half = published.run(name, f"{name}-{mode}-half", mode, max_steps=ROUNDS // 2, checkpoint={"every": "1 step"})
    return psgdsim.resume(half.folder, overrides={"max_steps": ROUNDS}, quiet=True)


def report(name, clones, modes):
    """Print a method's lines, and the largest difference in any parameter from each other way to compute it."""
    ours = published.weights(published.run(name, name))
    start = parameters_to_vector(Net().parameters()).detach()
    others = {"start": start.repeat(len(ours) // len(start))}
    if clones is not None:
        with warnings.catch_warnings(action="ignore"), contextlib.redirect_stdout(io.StringIO()):
            nets = globals()[f"their_{name.lower()}"](clones)
        others["public"] = torch.cat([parameters_to_vector(net.parameters()).detach() for net in nets])
    if "real" in modes:
        others["real"] = published.weights(published.run(name, f"{name}-real", "real"))
    others |= {f"resumed {mode}": published.weights(resumed(name, mode)) for mode in modes}
    functions = [getattr(published, name.lower() + suffix, None) for suffix in ("", "_train")]
    server, client = (count_lines(function) if function else 0 for function in functions)
    gaps = ", ".join(f"{label} {(ours - vector).abs().max():.2g}" for label, vector in others.items())
    print(f"{name:9} lines: server {server:2}, client {client:2}; difference from: {gaps}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clones", type=lambda text: Path(text).resolve())
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=list(METHODS))
    parser.add_argument("--modes", nargs="+", choices=["sim", "real"], default=["sim", "real"])
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        for method in options.methods:
            report(method, options.clones, options.modes)
