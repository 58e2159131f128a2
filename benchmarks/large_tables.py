"""What does it cost to open a table that is streamed, in time and memory, against reading it whole?

    python benchmarks/large_tables.py [--rows 200000] [--columns 100] [--formats csv,parquet,jsonl]
    python benchmarks/large_tables.py --against-pandas --rows 1000000 [--repeat 3]

The table has random numbers with 6 decimals. Each reader runs in a new process. Memory is the highest `RssAnon` of
Linux that is seen: pages of mapped files do not count, for the system takes them back when it needs them. The peer is
pyarrow's reader. psgdsim reads each file twice: with an empty cache of parsed tables, and from that cache.
`imports` is a process that only imports what that needs. `tables_in_pandas.py` describes the second command.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
from timing import print_results

from psgdsim.data.reading.cache import MIN_AGE

OURS = "from psgdsim.data import table; table(path, stream=True).load(0).train_inputs[:1000]"
IMPORTS = "import numpy, psgdsim.data"
PEERS = {
    "csv": "from pyarrow import csv; csv.read_csv(path)",
    "parquet": "from pyarrow import parquet; parquet.read_table(path)",
    "jsonl": "from pyarrow import json; json.read_json(path)",
}


def write(path: Path, rows: np.ndarray) -> None:
    """Write a table in the format that its name says."""
    names = [f"x{i}" for i in range(rows.shape[1])]
    if path.suffix == ".csv":
        np.savetxt(path, rows, "%.6f", ",", header=",".join(names), comments="")
    elif path.suffix == ".jsonl":
        np.savetxt(path, rows, "{" + ",".join(f'"{name}":%.6f' for name in names) + "}")
    else:
        import pyarrow.parquet

        pyarrow.parquet.write_table(pyarrow.table(list(rows.T), names), path)


def measure(code: str, path: Path) -> dict[str, float]:
    """Return the time and the memory of a process that reads a file."""
    start, most = time.perf_counter(), 0
    with subprocess.Popen([sys.executable, "-c", f"path = {str(path)!r}; {code}"]) as process:
        while process.poll() is None:
            found = re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
            most = max(most, int(found[1]) if found else 0)
            time.sleep(0.02)
    if process.returncode:
        sys.exit(process.returncode)
    return {"seconds": round(time.perf_counter() - start, 2), "MiB": most // 1024}


def main() -> None:
    """Measure and print JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--columns", type=int, default=100)
    parser.add_argument("--formats", default="csv")
    parser.add_argument("--against-pandas", action="store_true")
    parser.add_argument("--repeat", type=int, default=3)
    options = parser.parse_args()
    if options.against_pandas:
        from tables_in_pandas import compare

        print_results(compare(options.rows, options.repeat), rows=options.rows, repeat=options.repeat)
        return
    rows = np.random.default_rng(0).normal(size=(options.rows, options.columns)).round(6)
    results = {}
    for form in options.formats.split(","):
        with tempfile.TemporaryDirectory() as folder:
            os.environ["PSGDSIM_CACHE_DIR"] = folder
            write(path := Path(folder) / f"table.{form}", rows)
            time.sleep(MIN_AGE)  # the checksum of a newer file is not cached
            found = {"psgdsim": measure(OURS, path), "cached": measure(OURS, path), "peer": measure(PEERS[form], path)}
            found["imports"] = measure(IMPORTS, path)
            results[form] = {"file_MiB": path.stat().st_size >> 20, **found}
    print_results(results, **vars(options))


if __name__ == "__main__":
    main()
