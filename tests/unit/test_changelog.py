"""The changelog and the versions that the package declares agree."""

import re
from pathlib import Path

from psgdsim._version import LAST_CORRECTION, __version__

TEXT = (Path(__file__).parents[2] / "CHANGELOG.md").read_text(encoding="utf-8")
SECTIONS = dict(section.split("\n", 1) for section in TEXT.split("\n## ")[1:])
CORRECTED = re.findall(r"^\| (\d+)\.(\d+) \|", SECTIONS["Corrected results"], re.MULTILINE)
"""The major and minor version of each row."""


def test_the_only_entry_is_the_version_of_the_package():
    assert list(SECTIONS) == [__version__, "Upgrading", "Corrected results"]


def test_the_last_correction_is_the_first_row_of_the_table():
    major, minor = CORRECTED[0]
    assert f"{major}.{minor}.0" == LAST_CORRECTION


def test_the_table_has_one_row_per_release_and_the_newest_first():
    releases = [(int(major), int(minor)) for major, minor in CORRECTED]
    assert releases == sorted(set(releases), reverse=True)
