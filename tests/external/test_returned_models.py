"""A returned or exported model has the run's score on the user's own samples; PyTorch computes that score."""

from __future__ import annotations

import copy
import json

import numpy as np
import pandas as pd
import pytest
from builders.scenarios import small_scenario
from PIL import Image
from safetensors import safe_open
from safetensors.numpy import load_file

import psgdsim
from psgdsim.errors import PsgdsimError
from psgdsim.models import from_torch
from psgdsim.models.pytorch.losses import make_pair_loss

torch = pytest.importorskip("torch")
nn, F = torch.nn, torch.nn.functional

NUM, NUM_TRAIN = 96, 64
RANDOM = np.random.default_rng(0)
Y = RANDOM.integers(3, size=NUM)
VITALS = RANDOM.normal([60, 130], [10, 15], (NUM, 2)) + 12 * Y[:, None]
BYTES = (RANDOM.integers(100, size=(NUM, 6, 6, 3)) + 60 * Y[:, None, None, None]).astype("uint8")
FRAME = pd.DataFrame({
    "Id": np.arange(NUM),
    "age": np.where(np.arange(NUM) % 9, VITALS[:, 0], np.nan),
    "stage": pd.Categorical(np.array(["1", "2", "NA"])[Y]),
    "seen": pd.date_range("2024-01-01", periods=NUM),
    "ill": Y,
})  # fmt: skip


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PSGDSIM_TORCH_PROCESSES", "1")


def flat(width, outputs=3):
    return lambda: nn.Sequential(nn.Flatten(), nn.Linear(width, outputs))


def convolution(channels=3):
    return nn.Sequential(nn.Conv2d(channels, 2, 3), nn.Flatten(), nn.Linear(32, 3))


def train(model, inputs, targets, **keys):
    parts = [
        (inputs[rows], targets if isinstance(targets, str) else targets[rows]) for rows in np.s_[:NUM_TRAIN, NUM_TRAIN:]
    ]
    scenario = small_scenario(world_size=2, optimizer={"kind": "adam", "learning_rate": 0.03})
    overrides = {f"data.{key}": value for key, value in keys.items()}
    return psgdsim.run(scenario, model=model, data=tuple(parts), overrides=overrides, quiet=True)


def assert_run_loss(run, outputs, targets):
    targets = torch.as_tensor(np.array(targets))
    if targets.is_floating_point():
        loss = 0.5 * (outputs.reshape(targets.shape) - targets).square().sum() / len(targets)
    else:
        loss = F.cross_entropy(outputs, targets)
    assert loss.item() == pytest.approx(run.summary["final"]["test_loss"], rel=1e-3)


class Recorder(nn.Linear):
    """Fails unless it gets rows of the expected array, bit for bit."""

    def __init__(self, expected, outputs):
        super().__init__(expected[0].size, outputs)
        self.expected = torch.as_tensor(expected).float()

    def forward(self, inputs):
        assert (inputs.float()[:, None] == self.expected).flatten(2).all(2).any(1).all()
        return super().forward(inputs.float().flatten(1) / 100)


@pytest.mark.parametrize(
    ("inputs", "targets", "predict"),
    [
        (VITALS, Y + 1, "class"),
        (RANDOM.normal(size=(NUM, 2, 4, 4)), Y, "class"),
        (RANDOM.normal(size=(NUM, 5, 2)), VITALS, "number"),
        (BYTES, 10.0 * Y, "number"),
    ],
    ids=["labels from 1", "two channels", "sequences and two targets", "bytes"],
)
def test_a_module_gets_arrays_as_passed(inputs, targets, predict):
    run = train(from_torch(lambda outputs: Recorder(inputs, outputs), predict), inputs, targets)
    assert run.summary["data"]["guesses"] == []
    assert_run_loss(run, run.module()(inputs[NUM_TRAIN:]), targets[NUM_TRAIN:])


def test_a_loss_gets_tokens_and_targets_as_passed():
    tokens, ratings = RANDOM.integers(50, size=(NUM, 4)), 2 * Y + 1

    def loss(net, batch):
        return (net(batch[0])[:, 0] - batch[1]).square().mean()

    run = train(from_torch(lambda: nn.EmbeddingBag(50, 1), loss=loss), tokens, ratings)
    own = loss(run.module(), [torch.as_tensor(array[NUM_TRAIN:]) for array in (tokens, ratings)])
    assert own.item() == pytest.approx(run.summary["final"]["test_loss"], rel=1e-4)
    with pytest.raises(PsgdsimError, match="only your loss knows what they are"):
        train(from_torch(flat(2, 1), loss=loss), pd.DataFrame(VITALS), ratings)


@pytest.mark.parametrize(
    ("make", "inputs", "targets", "keys"),
    [
        (flat(2), VITALS, Y, {"standardize": True}),
        (flat(2), np.ma.masked_greater(VITALS, 170), Y, {}),
        (flat(2), VITALS, 2 * Y + 1, {}),
        (convolution, BYTES, Y, {}),
        (lambda: convolution(1), BYTES[..., 0].astype(int), Y, {"standardize": True, "scale": "centered"}),
        (flat(6), FRAME, "ill", {}),
    ],
    ids=["standardized", "masked", "renumbered", "bytes for a convolution", "grey", "frame"],
)
def test_a_module_repeats_what_the_run_did_to_the_samples(make, inputs, targets, keys):
    is_frame = isinstance(targets, str)
    run = train(
        from_torch((lambda shape, outputs: nn.Linear(*shape, outputs)) if is_frame else make), inputs, targets, **keys
    )
    samples = inputs[NUM_TRAIN:]
    samples = samples[samples.columns[::-1]] if is_frame else samples
    assert_run_loss(run, run.module()(samples), (Y if is_frame else targets)[NUM_TRAIN:])


def embedding():
    return nn.Sequential(nn.Embedding(256, 2), nn.Flatten(), nn.Linear(6, 3))


@pytest.mark.parametrize(
    ("make", "inputs", "is_plain"),
    [
        (flat(2), torch.tensor(VITALS), False),
        (flat(2), torch.tensor(VITALS).half(), False),
        (flat(2), VITALS, False),
        (convolution, torch.tensor(BYTES / 255).permute(0, 3, 1, 2), False),
        (embedding, torch.tensor(BYTES[:, 0, 0]), False),
        (embedding, torch.tensor(BYTES[:, 0, 0]).long(), True),
        (flat(2), torch.tensor(VITALS).float(), True),
    ],
    ids=["float64", "float16", "numpy", "float64 images", "uint8 codes", "int64 codes", "float32"],
)
def test_a_module_takes_the_samples_of_a_dataset_in_their_own_type(make, inputs, is_plain):
    pairs = list(zip(inputs, Y, strict=True))
    data = psgdsim.data.from_torch(pairs[:NUM_TRAIN], pairs[NUM_TRAIN:])
    run = psgdsim.run(small_scenario(world_size=2), model=from_torch(make), data=data, quiet=True)
    module = run.module()
    assert_run_loss(run, module(inputs[NUM_TRAIN:]), Y[NUM_TRAIN:])
    assert (not module._forward_pre_hooks) == is_plain


def test_each_row_of_a_series_is_predicted_from_the_earlier_rows_of_its_group():
    days = pd.date_range("2024-01-01", periods=NUM // 2).repeat(2)
    watts = np.where(np.arange(NUM) == 80, np.nan, 900 + 50 * np.sin(np.arange(NUM)))
    frame = pd.DataFrame({"house": np.arange(NUM) % 2, "watts": watts}, index=days)
    run = train(from_torch(flat(3, 1), "number"), frame, "watts", window=3, group="house", scale_target=True)
    shuffled = frame[NUM_TRAIN:].sample(frac=1, random_state=0)
    errors = (run.module()(shuffled)[:, 0].detach().numpy() - shuffled["watts"]).dropna()
    spread = frame["watts"][6:NUM_TRAIN].std(ddof=0)
    assert len(errors) == run.summary["data"]["samples"]["test"]
    assert 0.5 * np.mean((errors / spread) ** 2) == pytest.approx(run.summary["final"]["test_loss"], rel=1e-3)


@pytest.mark.parametrize("step", [1, -1], ids=["oldest first", "newest first"])
def test_rows_with_equal_or_missing_times_have_the_order_of_the_run(step):
    quarters = np.arange(NUM)[::step]
    years = np.where(np.arange(NUM) == NUM - 9, np.nan, 1990 + quarters // 4)
    frame = pd.DataFrame({"year": years, "quarter": quarters % 4, "sales": np.sin(quarters)})
    run = train(from_torch(flat(9, 1), "number"), frame, "sales", window=3)
    errors = (run.module()(frame[NUM_TRAIN:])[:, 0].detach().numpy() - frame["sales"][NUM_TRAIN:]).dropna()
    assert 0.5 * np.mean(errors**2) == pytest.approx(run.summary["final"]["test_loss"], rel=1e-3)


def test_a_prediction_does_not_depend_on_its_batch_and_an_export_takes_the_same_bytes():
    dark = np.where(np.arange(NUM)[:, None, None, None] % 2, BYTES, BYTES // 200).astype("uint8")
    model = from_torch(convolution)
    run, samples = train(model, dark, Y), torch.as_tensor(dark[NUM_TRAIN:]).float()
    module, exported = run.module(), convolution()
    assert_run_loss(run, torch.cat([module(sample[None]) for sample in samples]), Y[NUM_TRAIN:])
    exported.load_state_dict(export(run, model))
    assert_run_loss(run, exported(samples.permute(0, 3, 1, 2)), Y[NUM_TRAIN:])


def test_a_module_that_cannot_be_copied_is_scaled_once_in_each_call():
    class WithClosure(nn.Module):
        def __init__(self):
            super().__init__()
            self.layer = layer = nn.Linear(2, 3)
            self.call = lambda inputs: layer(inputs)  # noqa: PLW0108

        def forward(self, inputs):
            return self.call(inputs)

    net = WithClosure()
    run = train(from_torch(lambda: net), pd.DataFrame(VITALS), Y)
    for _ in range(2):
        assert_run_loss(run, run.module()(VITALS[NUM_TRAIN:]), Y[NUM_TRAIN:])
    assert not net._forward_pre_hooks


@pytest.mark.parametrize(
    "loss", [None, lambda net, batch: F.cross_entropy(net(batch[0]), batch[1])], ids=["ours", "own"]
)
def test_codes_for_an_embedding_are_not_standardized(loss):
    class Lookup(nn.Embedding):
        def forward(self, codes):
            return super().forward(codes[:, 0].long())

    model, frame = from_torch(lambda: Lookup(9, 3), loss=loss), pd.DataFrame({"shop": Y**3})
    with pytest.raises(PsgdsimError, match=r"an embedding looks up.*`data\.standardize: false`"):
        train(model, frame, Y)
    run = train(model, frame, Y, scales={"shop": [0, 1]})
    assert_run_loss(run, run.module()(frame[NUM_TRAIN:]), Y[NUM_TRAIN:])


def test_an_embedding_of_positions_may_get_a_standardized_table():
    class WithPositions(nn.Embedding):
        def forward(self, rows):
            return rows @ super().forward(torch.arange(2))

    run = train(from_torch(lambda: WithPositions(2, 3)), pd.DataFrame(VITALS), Y)
    assert_run_loss(run, run.module()(VITALS[NUM_TRAIN:]), Y[NUM_TRAIN:])


@pytest.mark.parametrize(
    ("width", "ending"), [(1, [nn.Sigmoid(), nn.Flatten(0)]), (3, [nn.Softmax(1)])], ids=["sigmoid", "softmax"]
)
def test_a_classifier_that_returns_probabilities_trains_as_with_logits(width, ending):
    inputs, targets = pd.DataFrame(VITALS), Y % max(2, width)
    with_logits = train(from_torch(flat(2, width)), inputs, targets)
    run = train(from_torch(lambda: nn.Sequential(*flat(2, width)(), *copy.deepcopy(ending))), inputs, targets)
    assert run.summary["final"] == pytest.approx(with_logits.summary["final"], rel=1e-4)
    outputs = run.module()(inputs[NUM_TRAIN:]).detach().numpy()
    predicted = outputs > 0.5 if width == 1 else outputs.argmax(1)
    assert np.mean(predicted == targets[NUM_TRAIN:]) == pytest.approx(run.summary["final"]["test_accuracy"])


def test_sigmoids_of_several_classes_are_divided_by_their_sum():
    frame = pd.DataFrame(VITALS)
    run = train(from_torch(lambda: nn.Sequential(nn.Linear(2, 3), nn.Sigmoid())), frame, Y)
    outputs = run.module()(frame[NUM_TRAIN:]).detach().numpy()
    shares = outputs[np.arange(len(outputs)), Y[NUM_TRAIN:]] / outputs.sum(1)
    assert run.summary["final"]["test_loss"] == pytest.approx(-np.log(shares).mean(), rel=1e-4)
    with pytest.raises(ValueError, match="got sigmoids: remove them"):
        make_pair_loss("class")(nn.Sigmoid(), (torch.ones(1, 3, requires_grad=True), torch.tensor([0])))


def test_probabilities_of_one_class_of_renumbered_labels_and_of_collated_batches():
    class SecondClass(nn.Linear):
        def forward(self, rows):
            return super().forward(rows).softmax(1)[:, 1]

    frame, is_odd = pd.DataFrame(VITALS), torch.as_tensor(Y[NUM_TRAIN:] % 2).float()
    run = train(from_torch(lambda: SecondClass(2, 2)), frame, Y % 2)
    own = F.binary_cross_entropy(run.module()(frame[NUM_TRAIN:]), is_odd)
    assert own.item() == pytest.approx(run.summary["final"]["test_loss"], rel=1e-4)

    run = train(from_torch(lambda: nn.Sequential(nn.Linear(2, 3), nn.Softmax(1))), frame, 2 * Y + 1)
    assert_run_loss(run, run.module()(frame[NUM_TRAIN:]).log(), 2 * Y[NUM_TRAIN:] + 1)

    batch = torch.tensor([[2.0, 0, -1], [0.5, 1, 0]]), torch.tensor([0, 2])
    for net in (nn.Identity(), nn.Softmax(1)):
        torch.testing.assert_close(make_pair_loss("class")(net, batch)["loss"], F.cross_entropy(*batch))
    by_chance = torch.tensor([[0.3, 0.701]]), torch.tensor([0])  # logits that almost add up to 1
    torch.testing.assert_close(make_pair_loss("class")(nn.Identity(), by_chance)["loss"], F.cross_entropy(*by_chance))


def test_a_module_takes_a_few_rows_of_its_file_as_pandas_reads_them():
    days = pd.date_range("2024-01-01", periods=NUM).strftime("%d/%m/%Y")
    table = pd.DataFrame({"day": days, "airbag": np.array(["None", "one", "two"])[Y], "ill": Y})
    table.to_csv("cars.csv", index=False)
    data = {"kind": "table", "path": "cars.csv", "test_share": 0.0625, "in_order": True}
    run = psgdsim.run(small_scenario(world_size=2, data=data), model=from_torch(flat(4)), quiet=True)
    last_rows = pd.read_csv("cars.csv")[-6:]
    assert last_rows["airbag"].isna().any()
    assert_run_loss(run, run.module()(last_rows), Y[-6:])
    expected = run.module()(table)[-5:]
    torch.testing.assert_close(run.module()(last_rows[1:]), expected)  # from 1 to 5 April
    torch.testing.assert_close(torch.compile(run.module(), backend="eager")(last_rows[1:]), expected)


def test_whole_numbers_become_floats_for_a_recurrent_module():
    class Recurrent(nn.GRU):
        def forward(self, inputs):
            return super().forward(inputs)[0][:, -1]

    counts = BYTES[:, :, 0, :2]
    run = train(from_torch(lambda: Recurrent(2, 3, batch_first=True)), counts, Y)
    assert_run_loss(run, run.module()(counts[NUM_TRAIN:]), Y[NUM_TRAIN:])


class ScalingItself(nn.Sequential):
    def forward(self, images):
        return super().forward(images / 255)


class Resizing(ScalingItself):
    def forward(self, images):
        return super().forward(F.interpolate(images, images.shape[2:], mode="bilinear"))


def test_the_bytes_of_a_dataset_are_never_scaled_twice():
    def train_on(make, images):
        pairs = list(zip(images, Y, strict=True))
        data = psgdsim.data.from_torch(pairs, pairs)
        return psgdsim.run(small_scenario(world_size=2), model=from_torch(make), data=data, quiet=True)

    images = torch.tensor(BYTES).permute(0, 3, 1, 2)
    with pytest.raises(PsgdsimError, match="may scale them itself"):
        train_on(lambda: ScalingItself(*convolution()), images)
    with pytest.raises(PsgdsimError, match="may scale them itself"):
        train_on(lambda: Resizing(*convolution()), images)
    with pytest.raises(PsgdsimError, match=r"x\.long\(\)"):
        train_on(embedding, images[:, 0, :1, :3])
    advised, scaled = train_on(lambda: Resizing(*convolution()), images.float()), train_on(convolution, images)
    assert advised.summary["final"] == pytest.approx(scaled.summary["final"], rel=1e-4)
    assert_run_loss(advised, advised.module()(images.float()), Y)


@pytest.mark.parametrize("images", [BYTES[..., 0], BYTES[..., 0].astype(float), BYTES], ids=["grey", "floats", "last"])
def test_a_module_that_scales_bytes_itself_gets_them_unscaled(images):
    moved = images[:, None] if images.ndim == 3 else images.transpose(0, 3, 1, 2)
    model = from_torch(lambda: ScalingItself(*convolution(moved.shape[1])))
    run, as_in_pytorch = train(model, images, Y), train(model, moved, Y)
    assert run.summary["final"]["test_loss"] == pytest.approx(as_in_pytorch.summary["final"]["test_loss"], rel=1e-4)
    assert_run_loss(run, run.module()(images[NUM_TRAIN:]), Y[NUM_TRAIN:])


@pytest.mark.filterwarnings("ignore:.*torch.jit.*deprecated")
@pytest.mark.parametrize(
    ("make", "inputs", "targets", "keys"),
    [
        (flat(2), VITALS.astype("float32"), Y, {}),
        (flat(2), VITALS, 2 * Y + 1, {}),
        (convolution, BYTES, Y, {"standardize": True}),
    ],
    ids=["as passed", "standardized and renumbered", "bytes"],
)
def test_pytorch_saves_a_module_with_its_scaling(make, inputs, targets, keys):
    run, samples = train(from_torch(make), inputs, targets, **keys), torch.as_tensor(inputs[NUM_TRAIN:])
    module = copy.deepcopy(run.module())
    torch.jit.script(module).save("script.pt")
    for saved in (torch.jit.load("script.pt"), torch.export.export(module, (samples,)).module(), module):
        assert_run_loss(run, saved(samples), targets[NUM_TRAIN:])


def test_a_module_of_image_files_takes_what_to_tensor_gives(tmp_path):
    for number, (pixels, label) in enumerate(zip(BYTES, Y, strict=True)):
        folder = tmp_path / "images" / ("train" if number < NUM_TRAIN else "test") / "abc"[label]
        folder.mkdir(parents=True, exist_ok=True)
        Image.fromarray(pixels).save(folder / f"{number}.png")
    scenario = small_scenario(world_size=2, data={"kind": "images", "path": "images", "standardize": True})
    run = psgdsim.run(scenario, model=from_torch(convolution), quiet=True)
    images = torch.as_tensor(BYTES[NUM_TRAIN:]).permute(0, 3, 1, 2) / 255
    assert_run_loss(run, run.module()(images), Y[NUM_TRAIN:])
    exported = convolution()
    exported.load_state_dict(export(run, from_torch(convolution)))
    assert_run_loss(run, exported(images), Y[NUM_TRAIN:])


def export(run, model=None):
    psgdsim.save_model(run.folder, "model.safetensors", model=model)
    return {name: torch.as_tensor(array) for name, array in load_file("model.safetensors").items()}


def test_an_export_takes_unscaled_columns_and_gives_the_targets_units():
    def make():
        return nn.Sequential(nn.Linear(2, 2), nn.Tanh(), nn.Linear(2, 1))

    model, prices = from_torch(make, "number"), 5000 + 30 * VITALS[:, 0]
    run = train(model, pd.DataFrame(VITALS), prices, scale_target=True)
    exported, samples = make(), torch.as_tensor(VITALS[NUM_TRAIN:]).float()
    exported.load_state_dict(export(run, model))
    errors = (exported(samples)[:, 0].detach().numpy() - prices[NUM_TRAIN:]) / prices[:NUM_TRAIN].std()
    assert 0.5 * np.mean(errors**2) == pytest.approx(run.summary["final"]["test_loss"], rel=1e-3)
    with safe_open("model.safetensors", "numpy") as file:
        assert json.loads(file.metadata()["meaning"])["inputs"]["means"] == [0, 0]


@pytest.mark.parametrize("standardize", [False, True])
def test_an_export_without_a_first_bias_takes_bytes_or_states_its_scaling(standardize):
    def make():
        return nn.Sequential(nn.Conv2d(3, 1, 3, padding=1, bias=False), nn.Flatten(), nn.Tanh(), nn.Linear(36, 3))

    model, exported = from_torch(make), make()
    run = train(model, BYTES, Y, standardize=standardize)
    exported.load_state_dict(export(run, model))
    with safe_open("model.safetensors", "numpy") as file:
        pixels = json.loads(file.metadata()["pixels"]) if standardize else {"means": 0, "spreads": 1}
        assert ("folds" in file.metadata()) != standardize
    images = torch.as_tensor((BYTES[NUM_TRAIN:] - pixels["means"]) / pixels["spreads"]).float()
    assert_run_loss(run, exported(images.permute(0, 3, 1, 2)), Y[NUM_TRAIN:])


def test_an_export_of_a_built_in_model_takes_the_arrays_and_trains_on_as_the_run():
    run = train(psgdsim.models.softmax_regression(), VITALS, Y)
    arrays = export(run, psgdsim.models.softmax_regression())
    assert_run_loss(run, torch.as_tensor(VITALS[NUM_TRAIN:]).float() @ arrays["weight"] + arrays["bias"], Y[NUM_TRAIN:])
    further = [
        psgdsim.run(small_scenario(model={"kind": "softmax_regression", "weights": weights}), data=(VITALS + 1, Y))
        for weights in (str(run.folder), "model.safetensors")
    ]
    np.testing.assert_allclose(further[0].params["weight"], further[1].params["weight"], atol=1e-5)
