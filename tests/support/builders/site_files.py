"""Data at three sites for tests: the penguins of three islands, and a FedAvg loop in numpy on the same files."""

from __future__ import annotations

import csv
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from builders.scenarios import small_scenario, star
from psgdsim.base import rng

SITES = ("biscoe", "dream", "torgersen")
ISLANDS = Path(__file__).parents[3] / "scenarios" / "sites"
SPECIES = ("Adelie", "Chinstrap", "Gentoo")
NUMBERS = ("bill_length_mm", "bill_depth_mm", "flipper_length_mm", "body_mass_g")
SEXES = ("female", "male")
MARKER = "Jane-Doe-1971"
"""A cell that must never leave its site."""

DATA = {
    "kind": "table",
    "path": "${site}/train.csv",
    "test_path": "${site}/test.csv",
    "target": "species",
    "sites": list(SITES),
}
FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}
RATE, BATCH_SIZE, SEED = 0.1, 16, 3

Rows = list[dict[str, str]]


def scenario(**changes: Any) -> dict[str, Any]:
    """Return a scenario whose paths start in the working directory."""
    base = small_scenario(
        "islands", seed=SEED, world_size=len(SITES), batch_size=BATCH_SIZE, max_steps=4,
        data=DATA, optimizer={"kind": "sgd", "learning_rate": RATE}, strategy=FEDAVG, topology=star("1 Mbit/s", "1 ms"),
        compute={"kind": "constant", "time": "10 ms"}, evaluate={"every": "2 steps"},
    )  # fmt: skip
    return base | changes


def read_rows(path: Path) -> Rows:
    with path.open(newline="", encoding="utf-8") as file:
        return list(csv.DictReader(file))


def write_rows(path: Path, rows: Rows, **dialect: Any) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w", newline="", encoding="utf-8") as file:
        writer = csv.DictWriter(file, list(rows[0]), **dialect)
        writer.writeheader()
        writer.writerows(rows)


def write_sites(folder: Path, sites: Sequence[str] = SITES) -> None:
    """Give each site a folder with its training file and its test file, which has every fifth row."""
    for site in sites:
        rows = read_rows(ISLANDS / f"{site}.csv")
        write_rows(folder / site / "train.csv", [row for i, row in enumerate(rows) if i % 5])
        write_rows(folder / site / "test.csv", rows[::5])


def edit_site(folder: Path, site: str, edit: Callable[[dict[str, str]], dict[str, str]], **dialect: Any) -> None:
    """Change each row of a site's two files."""
    for path in (folder / site).glob("*.csv"):
        write_rows(path, [edit(row) for row in read_rows(path)], **dialect)


def set_cell(path: Path, column: str, text: str) -> None:
    """Change one cell, in the third row."""
    rows = read_rows(path)
    rows[2][column] = text
    write_rows(path, rows)


class PlainFedAvg:
    """FedAvg in float64 on the sites' files. It shares the order of the rows with psgdsim, and no arithmetic."""

    def __init__(self, folder: Path) -> None:
        train, test = ([read_rows(folder / site / f"{split}.csv") for site in SITES] for split in ("train", "test"))
        pooled = _numbers([row for rows in train for row in rows])
        self._mean, self._std = np.nanmean(pooled, axis=0), np.nanstd(pooled, axis=0)
        self.train, self.test = ([self._encode(rows) for rows in split] for split in (train, test))

    def _encode(self, rows: Rows) -> tuple[np.ndarray, np.ndarray]:
        """Return the inputs, after a 1 for the bias, and the class numbers."""
        scaled = np.nan_to_num((_numbers(rows) - self._mean) / self._std)
        sexes = np.array([[row["sex"] == sex for sex in SEXES] for row in rows])
        return np.hstack([np.ones((len(rows), 1)), scaled, sexes]), np.array(
            [SPECIES.index(r["species"]) for r in rows]
        )

    def trained(self, start: np.ndarray, num_rounds: int) -> np.ndarray:
        """Return the model after some rounds; its first row is the bias."""
        model, sizes = start, [len(classes) for _, classes in self.train]
        for epoch in range(num_rounds):
            model = np.average([self._local(model, rank, epoch) for rank in range(len(SITES))], axis=0, weights=sizes)
        return model

    def _local(self, model: np.ndarray, rank: int, epoch: int) -> np.ndarray:
        inputs, classes = self.train[rank]
        order = rng.stream(SEED, "local epoch", rank, epoch).permutation(len(classes))
        for ids in np.split(order, range(BATCH_SIZE, len(order), BATCH_SIZE)):
            errors = probabilities(model, inputs[ids]) - np.eye(len(SPECIES))[classes[ids]]
            model = model - RATE * inputs[ids].T @ errors / len(ids)
        return model


def probabilities(model: np.ndarray, inputs: np.ndarray) -> np.ndarray:
    odds = np.exp(inputs @ model)
    return odds / odds.sum(axis=1, keepdims=True)


def _numbers(rows: Rows) -> np.ndarray:
    return np.array([[float(row[name].replace("NA", "nan")) for name in NUMBERS] for row in rows])
