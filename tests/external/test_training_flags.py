"""The training flags of flax, equinox and haiku modules are set, or the run says that they are not."""

from __future__ import annotations

import jax
import jax.numpy as jnp
import pytest

import psgdsim
from psgdsim import models
from psgdsim.models.plain import plain

nn = pytest.importorskip("flax.linen")
nnx = pytest.importorskip("flax.nnx")
eqx = pytest.importorskip("equinox")
hk = pytest.importorskip("haiku")

ROWS = jnp.ones((2, 3))


def shifted(rows, is_training):
    """Outputs that show the mode: 1 in training, and 0 in evaluation."""
    return 0 * rows + is_training


class LinenArgument(nn.Module):
    @nn.compact
    def __call__(self, rows, *, is_train=False):
        return shifted(nn.Dense(3)(rows), is_train)


class LinenField(nn.Module):
    is_eval: bool = True
    test: str = "no flag"

    @nn.compact
    def __call__(self, rows):
        assert self.test == "no flag"
        return shifted(nn.Dense(3)(rows), not self.is_eval)


class NnxField(nnx.Module):
    def __init__(self, rngs):
        self.layer, self.is_train = nnx.Linear(3, 3, rngs=rngs), False

    def __call__(self, rows):
        return shifted(self.layer(rows), self.is_train)


class EquinoxArgument(eqx.Module):
    weight: jax.Array

    def __call__(self, row, *, enable_dropout=False):
        return shifted(self.weight * row, enable_dropout)


class EquinoxField(eqx.Module):
    weight: jax.Array
    training: bool = eqx.field(static=True, default=False)

    def __call__(self, row, key=None):
        return shifted(self.weight * row, self.training)


def haiku_argument(rows, outputs, *, is_test=True):
    return shifted(hk.Linear(outputs)(rows), not is_test)


KNOWN = {
    "is_train": models.from_flax(lambda _: LinenArgument()),
    "is_eval": models.from_flax(lambda _: LinenField()),
    "is_train of nnx": models.from_nnx(lambda _, __, rngs: nnx.Sequential(NnxField(rngs))),
    "enable_dropout": models.from_equinox(lambda *_: EquinoxArgument(jnp.ones(3))),
    "training": models.from_equinox(lambda *_: eqx.nn.Sequential([EquinoxField(jnp.ones(3))])),
    "is_test": models.from_haiku(haiku_argument),
}


@pytest.mark.parametrize("name", KNOWN)
def test_a_usual_flag_is_set_and_named(name):
    model, key = plain(KNOWN[name], (3,), 3), jax.random.key(0)
    params = model.init(key, (3,), 3)
    for _ in range(2):  # neither mode leaks into the other
        assert model.noisy_apply(params, ROWS, key).tolist() == ROWS.tolist()
        assert not model.apply(params, ROWS).any()
    [line] = model.lines()
    assert line.startswith(f"model: `{name.split()[0]}` is taken for a training flag")
    assert model.setup.warnings == ()


class LinenUnknown(nn.Module):
    @nn.compact
    def __call__(self, rows, *, fit=False):
        rows = nn.BatchNorm(use_running_average=not fit)(rows.reshape(len(rows), -1))
        return nn.Dense(10)(nn.Dropout(0.5, deterministic=not fit)(rows))


class NnxUnknown(nnx.Module):
    def __init__(self, rngs):
        self.norm, self.dropout = nnx.BatchNorm(10, rngs=rngs), nnx.Dropout(0.5, rngs=rngs)
        self.fit, self.use_bias = False, True

    def __call__(self, rows):
        return self.dropout(self.norm(rows, use_running_average=not self.fit), deterministic=not self.fit)


class EquinoxUnknown(eqx.Module):
    norm: eqx.nn.BatchNorm
    dropout: eqx.nn.Dropout

    def __call__(self, row, state, *, key, fit=False):
        row, state = self.norm(row, state, inference=not fit)
        return self.dropout(row, key=key, inference=not fit), state


def haiku_unknown(rows, _, *, fit=False):
    mean = hk.get_state("mean", (), init=jnp.zeros)
    if fit:
        hk.set_state("mean", rows.mean())
    return hk.Linear(10)(rows - mean)


UNKNOWN = {
    "linen": models.from_flax(lambda _: LinenUnknown()),
    "nnx": models.from_nnx(lambda _, __, rngs: NnxUnknown(rngs)),
    "equinox": models.from_equinox(
        lambda *_: EquinoxUnknown(eqx.nn.BatchNorm(10, "batch", mode="batch"), eqx.nn.Dropout(0.5))
    ),
    "haiku": models.from_haiku(haiku_unknown),
}


@pytest.mark.parametrize("library", UNKNOWN)
def test_an_unknown_flag_and_its_effects_are_named(library):
    setup = plain(UNKNOWN[library], (10,), 10).setup
    [flag], (state, *dropout) = setup.warnings, setup.refusals
    assert "both use fit=False;" in flag
    assert "never changes the state" in state
    assert ["never switches dropout on" in line for line in dropout] == [True] * (library != "haiku")


@pytest.mark.parametrize("library", ["linen", "nnx", "equinox", "haiku"])
def test_a_module_that_trains_gets_no_warning(library):
    from own_parts import library_models

    assert plain(getattr(library_models, library)("auto"), (3,), 3).setup.warnings == ()


def test_a_run_whose_layers_never_train_is_refused(tiny, tmp_path):
    models.register_model("unknown_flag_for_test")(lambda: models.in_precision(UNKNOWN["linen"], "mixed"))
    keys = {"model": {"kind": "unknown_flag_for_test"}, "world_size": 1, "max_steps": 0}
    with pytest.raises(psgdsim.errors.ScenarioError, match=r"model: training never changes the state .* flag `train`"):
        psgdsim.run(tiny | keys, out=tmp_path / "run")


class NnxWithoutStreams(nnx.Module):
    def __init__(self, rngs):
        self.layer, self.dropout = nnx.Linear(3, 3, rngs=rngs), nnx.Dropout(0.5)

    def __call__(self, rows, rngs=None):
        return self.dropout(1 + 0 * self.layer(rows), rngs=rngs)


def haiku_dropout(rows, outputs, is_training, test_local_stats=False):
    return hk.dropout(hk.next_rng_key(), 0.5 * is_training, 1 + 0 * hk.Linear(outputs)(rows))


@pytest.mark.parametrize(
    "model",
    [models.from_nnx(lambda _, __, rngs: NnxWithoutStreams(rngs)), models.from_haiku(haiku_dropout)],
    ids=["nnx", "haiku"],
)
def test_a_call_gets_the_keys_that_it_asks_for(model):
    model, rows = plain(model, (3,), 3), jnp.ones((16, 3))
    params = model.init(jax.random.key(0), (3,), 3)
    assert set(model.noisy_apply(params, rows, jax.random.key(1)).ravel().tolist()) == {0.0, 2.0}
    assert set(model.apply(params, rows).ravel().tolist()) == {1.0}
    assert model.setup.warnings == ()


class LinenNorm(nn.Module):
    @nn.compact
    def __call__(self, rows, train):
        return nn.BatchNorm(use_running_average=not train)(rows)


class LinenRematerialized(nn.Module):
    @nn.compact
    def __call__(self, rows, train):
        return nn.remat(LinenNorm, static_argnums=(2,))()(rows, train)


@pytest.mark.parametrize(
    ("model", "expected"),
    [
        (models.from_flax(lambda _: nn.Sequential([nn.BatchNorm(False)])), ["evaluation updates the state"]),
        (models.from_haiku(lambda rows, outputs: haiku_dropout(rows, outputs, True)), ["evaluation draws random"]),
        (models.from_flax(lambda _: LinenRematerialized()), []),
    ],
    ids=["batch normalisation", "dropout", "neither"],
)
def test_a_module_that_always_trains_is_named(model, expected):
    warnings = plain(model, (3,), 3).setup.warnings
    assert len(warnings) == len(expected)
    assert all(map(str.startswith, warnings, expected))
