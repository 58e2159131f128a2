"""Streams of batches as data, against plain PyTorch loops over the same streams."""

from __future__ import annotations

import itertools
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import numpy as np
import pytest
from builders.scenarios import PATIENT

import psgdsim
from psgdsim.data import from_torch
from psgdsim.data.base import DataDemand
from psgdsim.data.pytorch import cursors
from psgdsim.errors import PsgdsimError
from psgdsim.sim.values import fork_pool

FEDAVG = {"kind": "fedavg", "client_fraction": 1.0}
SOME_CLIENTS = {"kind": "fedavg", "client_fraction": 0.6, "local_steps": 2}
EQUAL_WEIGHTS = {"data.partition": {"kind": "iid", "weights": "equal"}}
STRATEGIES = {
    "all_reduce": {"kind": "all_reduce"},
    "asynchronous": {"kind": "parameter_server", "sync": "async"},
    "fedavg": SOME_CLIENTS,
    "fedbuff": {"kind": "fedbuff", "buffer_size": 2, "local_steps": 3},
}


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch")


@pytest.fixture
def own(torch):
    from own_parts import torch_streams

    return torch_streams


@pytest.fixture
def run(tiny, own, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    base = {key: value for key, value in tiny.items() if key not in ("model", "data")}
    base |= {"batch_size": own.BATCH, "max_steps": 6, "evaluate": {"every": "2 steps", "max_rows": 40}}

    def run(samples, mode="sim", model=own.model, overrides=(), **changes):
        return psgdsim.run(base | changes, overrides=overrides, model=model, data=samples, mode=mode)

    return run


def assert_equal(result, module):
    for name, tensor in result.module().state_dict().items():
        np.testing.assert_allclose(tensor, module.state_dict()[name], atol=1e-6)


def opened(data, world_size=1, batch_size=4):
    """Return `(rank, position) -> batch`."""
    dataset = data.load(0, demand=DataDemand(world_size, world_size * batch_size, evaluated_rows=8))
    return lambda rank, position: dataset.reader.read(dataset.train_inputs[dataset.order.batch(rank, position)])


# --- training -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["loader", "endless", "finite", "list", "samples per worker"])
def test_all_reduce_equals_a_loop_over_each_stream_despite_evaluations(torch, own, run, kind):
    make = getattr(own, kind, own.loader)
    given = [make(rank) for rank in range(3)] if kind == "list" else make
    if kind == "samples per worker":
        given = [own.Shuffled(shard) for shard in own.SHARDS]
        make = lambda rank: torch.utils.data.DataLoader(own.Shuffled(own.SHARDS[rank]), 4)  # noqa: E731
    streams = [own.plain(partial(make, rank)) for rank in range(3)]
    has_lengths = kind in ("loader", "list")
    result = run(from_torch(given), overrides=() if has_lengths or kind == "endless" else EQUAL_WEIGHTS)
    assert_equal(result, own.averaged(streams, [dict.fromkeys(range(3), 1)] * 6, own.SIZES if has_lengths else [1] * 3))


def test_streams_of_unequal_sizes_need_lengths_or_equal_weights(own, run):
    with pytest.raises(PsgdsimError, match=r"streams differ in size .* weights: equal"):
        run(from_torch(own.finite))


def test_a_redundant_block_is_read_from_its_stream(own, run):
    result = run(from_torch(own.loader), strategy={"kind": "all_reduce", "redundancy": 2})
    streams = [own.plain(partial(own.loader, rank)) for rank in range(3)]
    assert_equal(result, own.averaged(streams, [dict.fromkeys(range(3), 1)] * 6, own.SIZES))


def test_local_sgd_equals_a_loop(own, run):
    streams = [own.plain(partial(own.loader, rank)) for rank in range(3)]
    result = run(from_torch(own.loader), strategy={"kind": "local_sgd", "period": 3})
    assert_equal(result, own.averaged(streams, [dict.fromkeys(range(3), 3)] * 2, own.SIZES))


def test_each_micro_batch_is_a_batch_of_the_stream(own, run):
    result = run(from_torch(own.endless), batch_size=8, max_steps=1, strategy={"kind": "all_reduce", "accumulation": 2})
    streams = [itertools.islice(own.endless(rank), skip, None) for rank in range(3) for skip in (0, 1)]
    assert_equal(result, own.averaged(streams, [dict.fromkeys(range(6), 1)], [1] * 6))


def test_a_client_continues_its_stream_when_it_is_drawn_and_counts_by_its_samples(own, run):
    result = run(from_torch(own.loader), strategy=SOME_CLIENTS | {"local_steps": None, "local_epochs": 2})
    steps = result.steps
    is_client = steps["rank"] < 3
    drawn = [steps["rank"][is_client & (steps["version"] == number)].tolist() for number in range(1, 7)]
    rounds = [{rank: 2 * len(own.loader(rank)) for rank in ranks} for ranks in drawn]
    assert len({frozenset(each) for each in rounds}) > 1
    assert_equal(result, own.averaged([own.plain(partial(own.loader, rank)) for rank in range(3)], rounds, own.SIZES))
    assert [steps["samples"][steps["rank"] == rank][0] for rank in range(3)] == [2 * size for size in own.SIZES]


@pytest.mark.parametrize("strategy", ["asynchronous", "fedbuff"])
def test_free_running_workers_take_their_batches_in_order(torch, own, run, strategy):
    seen = {rank: [] for rank in range(3)}

    def loss(net, batch):
        if net.training:
            seen[batch["rank"]].append(batch["number"])
        return net(batch["inputs"]).mean()

    def numbered(rank):
        return ({"inputs": torch.ones(4, 3), "rank": rank, "number": number} for number in itertools.count())

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PSGDSIM_TORCH_PROCESSES", "1")
        model = psgdsim.models.from_torch(own.net, loss=loss)
        evaluate = {"every": None, "max_rows": 4}
        run(from_torch(numbered), model=model, strategy=STRATEGIES[strategy], max_steps=12, evaluate=evaluate)
    for numbers in seen.values():
        later = [number for number in numbers if number]  # the checks of the model use the first batch too
        assert later == list(range(1, max(2, len(later)) + 1))


def test_many_workers_are_simulated_together(own, run):
    result = run(from_torch(own.endless), world_size=65, max_steps=2)
    assert result.summary["engine"] == "vectorized"
    assert_equal(result, own.averaged([*map(own.endless, range(65))], [dict.fromkeys(range(65), 1)] * 2, [1] * 65))


def test_epochs_are_passes_and_pairs_need_no_loss(own, run):
    model = psgdsim.models.from_torch(own.net)
    result = run(from_torch(lambda _: own.loader(1), own.TEST), model=model, world_size=1, max_steps=None, epochs=2)
    assert result.summary["steps"] == 2 * len(own.loader(1))
    inputs, targets = own.TEST[:]
    accuracy = (result.module()(inputs).argmax(1) == targets).float().mean().item()
    assert result.summary["final"]["test_accuracy"] == pytest.approx(accuracy)


def test_timed_as_keeps_the_values(own, run):
    strategy = FEDAVG | {"local_epochs": 1}
    plain, timed = (run(own.shuffled, strategy=strategy, **keys) for keys in ({}, {"timed_as": {"parameters": 10**6}}))
    assert timed.summary["params_sha256"] == plain.summary["params_sha256"]
    assert timed.summary["time_s"] > plain.summary["time_s"]


# --- evaluation ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["dataset", "loader", "samples", "generator", "per worker"])
def test_an_evaluation_is_the_mean_over_the_samples(torch, own, run, kind):
    data = torch.utils.data
    parts = [data.Subset(own.TEST, ids) for ids in (range(5), range(5, 6), range(6, 11))]
    test = {
        "dataset": own.TEST,
        "loader": data.DataLoader(own.TEST, 7),
        "samples": own.Shuffled(own.TEST),
        "generator": lambda: iter(data.DataLoader(own.TEST, 3)),
        "per worker": lambda rank: data.DataLoader(parts[rank], 4),
    }[kind]
    result = run(from_torch(own.loader, test), max_steps=1, evaluate={"per_worker": kind == "per worker"})

    def mean(samples):
        return own.loss(result.module(), data.default_collate(list(samples))).item()

    final = result.summary["final"]
    assert final["test_loss"] == pytest.approx(mean(own.TEST))
    assert final["train_loss"] == pytest.approx(mean(data.ConcatDataset(own.SHARDS)))
    assert result.summary["data"]["samples"] == {"train": 35, "test": 11}
    if kind == "per worker":
        assert final["test_loss_mean"] == pytest.approx(np.mean([*map(mean, parts)]))


# --- processes and checkpoints ------------------------------------------------------------------------------------


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_forks_and_a_resume_change_nothing(own, run, monkeypatch, strategy):
    keys = {"strategy": STRATEGIES[strategy], "checkpoint": {"every": "2 steps"}}
    monkeypatch.setenv("PSGDSIM_TORCH_PROCESSES", "1")
    whole = run(own.drawn, **keys, max_steps=12).summary
    monkeypatch.setenv("PSGDSIM_TORCH_PROCESSES", "3")
    monkeypatch.setattr(fork_pool, "WARM_UP_SECONDS", 0.002)
    resumed = psgdsim.resume(run(own.drawn, **keys).folder, overrides="max_steps=12").summary
    assert (resumed["params_sha256"], resumed["final"]) == (whole["params_sha256"], whole["final"])


@pytest.mark.parametrize("strategy", ["all_reduce", "fedavg"])
def test_a_restart_from_a_checkpoint_reads_the_same_batches(own, run, strategy):
    keys = {"strategy": STRATEGIES[strategy], "checkpoint": {"every": "4 steps"}, "max_steps": 12}
    whole = run(own.drawn, **keys).summary
    crash = {"kind": "crash", "rank": 1, "at": f"{0.6 * whole['time_s']} s", "restart_after": "1 s"}
    restarted = run(own.drawn, **keys, faults=[crash]).summary
    assert restarted["time_s"] > whole["time_s"] + 1
    assert restarted["params_sha256"] == whole["params_sha256"]


@pytest.mark.real
def test_a_resumed_real_run_equals_the_simulation(own, run):
    keys = {"strategy": SOME_CLIENTS, "checkpoint": {"every": "2 steps"}, "execution": "exact", "world_size": 2}
    real = psgdsim.resume(run(own.shuffled, "real", **keys, **PATIENT, max_steps=4).folder, overrides="max_steps=8")
    assert real.summary["params_sha256"] == run(own.shuffled, **keys, max_steps=8).summary["params_sha256"]


# --- reading ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("num", "drop_last", "num_used"), [(29, False, 29), (26, False, 24), (29, True, 24)])
def test_samples_are_dealt_without_overlap(own, num, drop_last, num_used):
    data, whole = from_torch(own.Sized(range(num)), drop_last=drop_last), own.Sized(range(num))
    read, lengths = opened(data, 3), data.load(0, demand=DataDemand(3, 12)).order.lengths
    for epoch in range(2):
        expected = list(whole)[:num_used]
        for rank, length in enumerate(lengths):
            batches = [read(rank, epoch * length.batches + i).tolist() for i in range(length.batches)]
            assert [*itertools.chain(*batches)] == expected[rank::3]
            assert (length.samples, length.last_batch_size) == (len(expected[rank::3]), len(batches[-1]))


def test_global_generators_are_seeded_per_worker_and_restored(torch, own):
    state, first, again = torch.get_rng_state(), opened(own.drawn, 2), opened(own.drawn, 2)
    places = [(rank, position) for rank in range(2) for position in range(6)]
    found = [first(*place)[0].sum().item() for place in places]
    assert found == [again(*place)[0].sum().item() for place in reversed(places)][::-1]
    assert len(set(found)) == len(found)
    assert torch.equal(state, torch.get_rng_state())


def test_a_seed_that_a_stream_sets_holds_as_in_a_plain_loop(torch, monkeypatch):
    monkeypatch.setattr(cursors, "CACHED_NBYTES", 0)

    def seeding(rank):
        torch.manual_seed(1337 + rank)
        np.random.seed(rank)
        random.seed(rank)
        while True:
            yield torch.randn(4) + np.random.randn() + random.random()

    read = opened(from_torch(seeding), 2)
    found = {(rank, position): read(rank, position) for position in (0, 1, 4, 2, 3) for rank in range(2)}
    for rank in range(2):
        for position, batch in enumerate(itertools.islice(seeding(rank), 5)):
            assert torch.equal(found[rank, position], batch)


@pytest.mark.parametrize(("nbytes", "times"), [(cursors.CACHED_NBYTES, 1), (0, 3)])
def test_reading_each_round_three_times_takes_linear_time(torch, monkeypatch, nbytes, times):
    monkeypatch.setattr(cursors, "CACHED_NBYTES", nbytes)
    made = Counter()

    def counted(_rank):
        for number in itertools.count():
            made[number] += 1
            yield torch.full((4,), number)

    read = opened(from_torch(counted))
    for first in range(0, 100, 10):
        for position in [*range(first, first + 10)] * 3:
            assert read(0, position).add_(1)[0] == position + 1
    assert {made[number] for number in range(2, 100)} == {times}


def test_iterators_over_a_pipeline_do_not_share_its_state(torch, monkeypatch):
    class Counting:
        """Keeps its position in itself."""

        def __iter__(self):
            self.position = 0
            while True:
                self.position += 1
                yield self.position

    class Pipeline(torch.utils.data.IterableDataset):
        def __init__(self):
            self.stages = [Counting()]

        def __setstate__(self, state):
            self.__dict__ = state

        def __iter__(self):
            return iter(self.stages[0])

    monkeypatch.setattr(cursors, "CACHED_NBYTES", 0)
    pipeline = Pipeline()
    [stage] = pipeline.stages
    read = opened(from_torch(pipeline), batch_size=1)
    assert [read(0, position).item() for position in (20, 10, 21, 11)] == [21, 11, 22, 12]
    assert (pipeline.stages, vars(stage)) == ([stage], {})


@pytest.mark.filterwarnings("ignore:.*fork")
def test_a_dataloader_may_start_processes_from_a_thread_of_a_pool(own):
    read = opened(from_torch([own.DataLoader(own.Shuffled(range(12)), 4, num_workers=1)]))
    with ThreadPoolExecutor(1) as pool:
        found = pool.submit(lambda: [each for position in range(3, 7) for each in read(0, position).tolist()]).result()
    assert found[:12] == list(own.Shuffled(range(12)))


def test_skipped_batches_of_a_dataloader_read_no_samples(torch):
    asked = []

    class Noted(torch.utils.data.Dataset):
        def __len__(self):
            return 1000

        def __getitem__(self, index):
            asked.append(index)
            return index

    read = opened(from_torch([torch.utils.data.DataLoader(Noted(), 4)]))
    asked.clear()
    assert read(0, 260).tolist() == asked == [40, 41, 42, 43]


def test_all_ranks_get_the_same_random_split(torch):
    data = torch.utils.data
    read = opened(from_torch(lambda rank: data.DataLoader(data.random_split(range(8), [4, 4])[rank], 4)), 2)
    assert sorted([*read(0, 0), *read(1, 0)]) == list(range(8))


# --- refusals -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"strategy": FEDAVG}, "local_epochs: expected streams with a length.*strategy.local_steps: 10"),
        ({"strategy": SOME_CLIENTS | {"full_batch": True}}, "full_batch: expected false with streams"),
        ({"strategy": SOME_CLIENTS | {"drop_last": True}}, "drop_last: expected false with streams"),
        ({"strategy": SOME_CLIENTS | {"accumulation": 2}}, "accumulation: expected 1 for clients with streams"),
        ({"strategy": {"kind": "marina"}}, "the strategy takes all samples of a worker at once"),
        ({"strategy": {"kind": "coded_shuffle", "redundancy": 2}, "world_size": 4}, "blocks, but there are 4 streams"),
        ({"epochs": 1}, "epochs: expected streams with a length"),
        ({"checkpoint": {"every": "1 epoch"}}, "checkpoint.every: expected steps or a time"),
        ({"data": {"partition": {"kind": "label_shards"}}}, "data.partition: expected none with streams"),
        ({"evaluate": {"per_worker": True, "max_rows": 8}}, "expected test data for each worker"),
        ({"batch_size": None, "global_batch_size": 13}, "a multiple of 3 workers x 1 micro-batches; got 13"),
        ({"model": psgdsim.models.mlp()}, "expected a PyTorch model, from from_torch, for streams"),
    ],
)
def test_settings_without_a_meaning_are_refused(own, run, keys, message):
    with pytest.raises(PsgdsimError, match=message):
        run(own.drawn, **keys)


class Short:
    def __len__(self):
        return 3

    def __iter__(self):
        return iter([np.zeros(4)] * 2)


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (
            lambda own: from_torch(partial(lambda shared, _: shared, own.endless(0))),
            "expected the same first batch each time",
        ),
        (lambda own: from_torch(own.endless(0)), "an iterator cannot begin again"),
        (lambda own: from_torch(lambda rank: own.SHARDS[rank]), r"return DataLoader\(dataset, batch_size=4\)"),
        (lambda own: from_torch([own.loader(0)] * 2), "train: expected a list of 1, one per worker; got 2"),
        (lambda own: from_torch([own.DataLoader(own.TEST, 5)]), "got a DataLoader with 5. Set batch_size: 5"),
        (lambda own: from_torch(own.loader, collate_fn=list), "collate_fn: expected none beside streams of batches"),
        (lambda _: from_torch(lambda _: iter([])), "train 0: batch 0: expected a stream with at least one batch"),
        (lambda own: from_torch(lambda rank: tuple(next(own.endless(rank)))), "got one batch: yield it in a loop"),
        (lambda _: from_torch(lambda _: Short()), "expected 3 batches per pass, by its length; got 2"),
        (lambda _: from_torch(lambda _: (np.ones(4) * (1 / i) for i in (1, 1, 0))), "0: batch 2: ZeroDivisionError"),
    ],
)
def test_faulty_streams_are_refused(own, make, message):
    with pytest.raises(PsgdsimError, match=message):
        opened(make(own))(0, 2)


def test_a_loader_whose_collate_function_draws_can_be_read_again(run, own, torch):
    def with_noise(samples):
        inputs, targets = torch.utils.data.default_collate(samples)
        return inputs + torch.rand_like(inputs), targets

    def loader(rank):
        return own.DataLoader(own.SHARDS[rank], own.BATCH, collate_fn=with_noise)

    assert run(from_torch(loader), world_size=2).summary["steps"] == 6
