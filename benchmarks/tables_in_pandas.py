"""The time from a CSV file to a model's inputs, against pandas, for `large_tables.py --against-pandas`.

Each reader runs in a new process, imports included, and psgdsim has an empty cache. Both split off a fifth of the rows
for testing, scale the numbers, encode words one-hot and dates as seconds, and end with float32. pandas is told the
separator, the decimal mark, the dates and the row of totals; psgdsim finds them. Times are the least of the repeats.
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import pandas as pd

OURS = "from psgdsim.data import table; table(path, stream=False).load(0)"
PANDAS = """
import numpy as np, pandas as pd
frame = pd.read_csv(path, engine=engine, **options)
frame = frame[:-1] if "sep" in options else frame
targets, _ = pd.factorize(frame.pop("label"))
for name in options.get("parse_dates", ()):
    frame[name] = frame[name].astype("datetime64[s]").astype("int64")
order = np.random.default_rng(0).permutation(len(frame))
train, test = np.split(order, [len(order) * 4 // 5])
numbers = frame.select_dtypes("number")
known = numbers.iloc[train]
frame[numbers.columns] = ((numbers - known.mean()) / known.std()).fillna(0)
inputs = pd.get_dummies(frame).to_numpy("float32")
data = inputs[train], targets[train], inputs[test], targets[test]
"""
PANDAS_OPTIONS = {"numbers": {}, "mixed": {"parse_dates": ["day", "time"]}, "commas": {"sep": ";", "decimal": ","}}


def write_tables(folder: Path, num_rows: int) -> None:
    """Write ten numbers a row; words, dates and gaps too; and a German sheet with a row of totals."""
    rng = np.random.default_rng(0)
    numbers = pd.DataFrame(rng.normal(size=(num_rows, 10)).round(6)).add_prefix("x")
    label = rng.choice(["yes", "no"], num_rows)
    city = rng.choice(["Köln", "Oslo", "Paris, TX", "Rome", "Lima"], num_rows)
    numbers.assign(label=label).to_csv(folder / "numbers.csv", index=False)
    mixed = numbers.iloc[:, :5].assign(
        x0=numbers.x0.where(rng.random(num_rows) > 0.05),
        city=city,
        size=rng.choice(["S", "M", "L"], num_rows),
        day=np.datetime64("2020-01-01") + rng.integers(1500, size=num_rows),
        time=np.datetime64("2020-01-01T00:00:00") + rng.integers(10**8, size=num_rows),
        label=label,
    )
    mixed.to_csv(folder / "mixed.csv", index=False)
    sheet = pd.concat([pd.DataFrame({"city": city}), numbers.assign(label=label)], axis=1)
    sheet.loc[num_rows] = ["Total", *numbers.sum().round(6), ""]
    sheet.to_csv(folder / "commas.csv", index=False, sep=";", decimal=",")


def measure(code: str) -> tuple[float, float]:
    """Return the wall time and the CPU time of a process [s]."""
    with tempfile.TemporaryDirectory() as cache:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        start = time.perf_counter()
        subprocess.run([sys.executable, "-c", code], env=os.environ | {"PSGDSIM_CACHE_DIR": cache}, check=True)
        wall = time.perf_counter() - start
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return wall, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def compare(num_rows: int, num_repeats: int) -> dict[str, dict]:
    """Return the times of each reader on each table."""
    results = {}
    with tempfile.TemporaryDirectory() as folder:
        write_tables(Path(folder), num_rows)
        for name, keys in PANDAS_OPTIONS.items():
            path = Path(folder, f"{name}.csv")
            readers = {"psgdsim": OURS} | {f"pandas_{each}": f"engine = {each!r}{PANDAS}" for each in ("c", "pyarrow")}
            start = f"path = {str(path)!r}; options = {keys!r}; "
            times = [[measure(start + code) for code in readers.values()] for _ in range(num_repeats)]
            least = np.min(times, axis=0).round(2).tolist()
            found = {reader: {"seconds": wall, "cpu": cpu} for reader, (wall, cpu) in zip(readers, least, strict=True)}
            results[name] = {"file_MiB": path.stat().st_size >> 20, **found}
    return results
