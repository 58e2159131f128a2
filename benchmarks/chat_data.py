"""What does it cost to tokenize an instruction file with a chat template, against transformers itself?

    python benchmarks/chat_data.py alpaca.json [--rows 52000] [--tokenizer NAME] [--no-peer]

The file is an array of Alpaca's rows; they are numbered and repeated up to `--rows`. The peer is `apply_chat_template`
on batches of 1,000 conversations, which finds no answers. Times and memory are measured as in `large_tables.py`.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import tempfile
import time
from pathlib import Path

from large_tables import measure
from timing import print_results

from psgdsim.data.reading.cache import MIN_AGE

OURS = "from psgdsim.data import chat; chat(path, {tokenizer!r}).load(0).train_inputs[:1000]"
PEER = """import json, transformers
tokenizer = transformers.AutoTokenizer.from_pretrained({tokenizer!r})
talks = [
    [dict(role="user", content=row["instruction"] + row["input"]), dict(role="assistant", content=row["output"])]
    for row in json.load(open(path))
]
for at in range(0, len(talks), 1000):
    tokenizer.apply_chat_template(talks[at : at + 1000], truncation=True, max_length=512)
"""


def write(path: Path, rows: list[dict[str, str]], num: int) -> None:
    """Write an array of different rows."""
    numbered = zip(range(num), itertools.cycle(rows))
    texts = (json.dumps(row | {"instruction": f"{i}. {row['instruction']}"}) for i, row in numbered)
    path.write_text("[" + ",\n".join(texts) + "]", encoding="utf-8")


def main() -> None:
    """Print the measurements as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path)
    parser.add_argument("--rows", type=int, default=52_000)
    parser.add_argument("--tokenizer", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--no-peer", action="store_true")
    given = parser.parse_args()
    readers = {"psgdsim": OURS, "from the cache": OURS} | ({} if given.no_peer else {"transformers": PEER})
    with tempfile.TemporaryDirectory() as folder:
        os.environ["PSGDSIM_CACHE_DIR"] = folder
        path = Path(folder, "rows.json")
        write(path, json.loads(given.file.read_bytes()), given.rows)
        time.sleep(MIN_AGE)
        results = {name: measure(code.format(tokenizer=given.tokenizer), path) for name, code in readers.items()}
        print_results(results, rows=given.rows, file_MiB=path.stat().st_size // 2**20)


if __name__ == "__main__":
    main()
