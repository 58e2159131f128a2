"""The changelog and the versions that the package declares agree."""

import re
from pathlib import Path

from psgdsim._version import LAST_CORRECTION, __version__

TEXT = (Path(__file__).parents[2] / "CHANGELOG.md").read_text(encoding="utf-8")
ENTRIES = [(re.split(r"[\s,]", entry)[0], entry) for entry in TEXT.split("\n## ")[1:]]


def test_the_top_entry_is_the_version_of_the_package():
    assert ENTRIES[0][0] == __version__


def test_the_last_correction_is_the_newest_entry_with_corrected_results():
    assert next(version for version, entry in ENTRIES if "\nCorrected results" in entry) == LAST_CORRECTION


def test_each_release_raises_the_minor_version():
    versions = [version for version, _ in ENTRIES]
    assert versions == [f"0.{minor}.0" for minor in range(len(versions) - 2, 0, -1)] + ["0.1.0"] * 2
