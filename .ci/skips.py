"""Print the tests that pytest's JUnit reports in a folder show as skipped; fail if skips.txt does not allow one.

Arguments: the folder, then what this machine lacks (`mnist`, `root`).
"""

import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

LIST = Path(__file__).with_name("skips.txt")


def allowed(lacks: list[str]) -> dict[str, str]:
    """Return, for each part of a message that is allowed on this machine, why it is."""
    lines = [line.split(" | ") for line in LIST.read_text(encoding="utf-8").splitlines() if line and line[0] != "#"]
    cases = {"always", *(f"without {each}" for each in lacks)}
    return {part: why for when, part, why in lines if when in cases}


def skips_in(report: Path) -> Iterator[tuple[str, str]]:
    """Yield the file and the message of each skipped test or module."""
    for test in ElementTree.parse(report).iter("testcase"):  # noqa: S314 - pytest has just written it
        for skip in test.findall("skipped"):
            if skip.get("type") != "pytest.xfail":
                message = skip.get("message") if skip.get("type") else skip.text  # a whole module has no type
                yield test.get("file", "?"), message or ""


def main(folder: str, *lacks: str) -> int:
    """Return the exit code."""
    reasons = allowed(list(lacks))
    skips = Counter(skip for report in Path(folder).glob("*.xml") for skip in skips_in(report))
    num_unlisted = 0
    for (file, message), number in sorted(skips.items()):
        why = next((why for part, why in reasons.items() if part in message), None)
        num_unlisted += number * (why is None)
        sys.stdout.write(f"{number:3} in {file}: {message}\n    {why or f'NOT ALLOWED by .ci/{LIST.name}'}\n")
    sys.stdout.write(f"skips: {skips.total()} in all, {num_unlisted} of them not allowed\n")
    return int(num_unlisted > 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
