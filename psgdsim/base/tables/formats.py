"""Detect a file's format from the content, and name the formats that psgdsim does not read."""

from __future__ import annotations

import contextlib
import re
import zipfile
from pathlib import Path
from typing import Final, Literal

from psgdsim.base.tables import arrays, arrow, json_tables, libsvm
from psgdsim.base.tables.lines import decompressed_head, first_bytes, head_text

TableFormat = Literal["arrow", "numpy", "xlsx", "json", "libsvm", "delimited"]

_UNSUPPORTED_BINARY: Final = {
    "an HDF5 file": rb"\x89HDF",
    "a NetCDF file": rb"CDF[\x01\x02\x05]",
    "a MATLAB file": rb"MATLAB \d\.\d MAT",
    "an SQLite database": rb"SQLite format 3",
    "a DuckDB database": rb".{8}DUCK[\0-\x7f]\0",
    "a Python pickle": rb"\x80[\x02-\x05]",
    "an Excel 97 workbook (.xls) or another old Office file": rb"\xd0\xcf\x11\xe0",
    "an R data file (RDS, RData)": rb"RD[XAB][23]\n|X\n\0\0",
    "an SPSS file": rb"\$FL[23]",
    "a Stata file": rb"<stata_dta>|[\x71-\x73][\x01\x02]\x01\0",
    "a SAS file": rb"\0{12}\xc2\xea\x81\x60|HEADER RECORD\*{7}",
    "an Avro file": rb"Obj\x01",
    "an ORC file": rb"ORC[\0-\x08\x0a\x0e-\x1f]",
    "a safetensors file": rb".{4}\0{4}\{\"",
    "a PDF document": rb"%PDF-",
    "a PNG image": rb"\x89PNG",
    "a JPEG image": rb"\xff\xd8\xff",
    "a GIF image": rb"GIF8[79]a",
    "a TIFF image": rb"II\*\0|MM\0\*",
    "an idx file (kind: images reads its folder)": rb"\0\0\x08[\x01-\x04]",
    "a tar archive": rb".{257}ustar",
    "a 7z archive": rb"7z\xbc\xaf",
    "a RAR archive": rb"Rar!\x1a",
    "a ZIP archive": rb"PK\x03\x04",
    "an LZ4 archive": rb"\x04\x22\x4d\x18",
    "a Git LFS pointer (git lfs pull fetches the data)": rb"version https://git-lfs",
}
_UNSUPPORTED_TEXT: Final = {
    "an ARFF file": r"(?i)(\s*%[^\n]*\n)*\s*@relation\s",
    "a Matrix Market file": r"%%MatrixMarket",
    "an HTML page": r"(?i)\s*<(!doctype html|html|table)[\s>]",
    "an XML document": r"\s*<\?xml|\s*<(\w+)[^<>]*>\s*<",
    "an RTF document": r"\{\\rtf",
    "Vowpal Wabbit data": r"(-?[\d.]+ [^|\n]*\|\w* [^|\n]*\w:[^\n]*\n){2}",
    "libffm data": r"-?[\d.]+( \d+:\d+:[\d.]+){3}",
}
_UNSUPPORTED_SUFFIXES: Final = {
    ".tfrecord": "a TFRecord file",
    ".tfrecords": "a TFRecord file",
    ".yaml": "a YAML file",
    ".yml": "a YAML file",
    ".toml": "a TOML file",
    ".xml": "an XML document",
    ".pkl": "a Python pickle",
    ".pickle": "a Python pickle",
    ".pt": "a PyTorch file",
    ".pth": "a PyTorch file",
    ".ods": "an OpenDocument spreadsheet (.ods)",
    ".xlsb": "a binary Excel workbook (.xlsb)",
    ".docx": "a Word document",
    ".dta": "a Stata file",
    ".msgpack": "a MessagePack file",
}
_JSON_START: Final = re.compile(r'\s*(\{\s*"|\[\s*[\[{])')


def detect_format(path: Path) -> TableFormat:
    """Return the format of a table's file.

    Raises:
        ValueError: the file cannot be read, or has another format; the message begins with the path.
    """
    head = first_bytes(path)
    if head.startswith(arrow.MAGIC_BYTES):
        return "arrow"
    if head.startswith(arrays.MAGIC_BYTES):
        members = _zip_members(path)
        if "xl/workbook.xml" in members:
            return "xlsx"
        if not members or any(name.endswith(".npy") for name in members):
            return "numpy"
    suffixes = {*map(str.lower, path.suffixes)}
    head = decompressed_head(path)
    text = head_text(path)
    name = _UNSUPPORTED_SUFFIXES.get(path.suffix.lower()) or binary_format_name(head)
    if name := name or next((name for name, form in _UNSUPPORTED_TEXT.items() if re.match(form, text[: 2**14])), None):
        advice = "unpack it" if "archive" in name else "save it as CSV or Parquet"
        raise ValueError(f"{path}: expected a table; got {name}, which psgdsim does not read: {advice}")
    if suffixes & json_tables.SUFFIXES or _JSON_START.match(text):
        return "json"
    return "libsvm" if libsvm.is_libsvm(text) or (suffixes & libsvm.SUFFIXES and ":" in text) else "delimited"


def binary_format_name(head: bytes) -> str | None:
    """Return the name of the known binary format that starts with these bytes, or None."""
    return next((name for name, form in _UNSUPPORTED_BINARY.items() if re.match(form, head, re.DOTALL)), None)


def _zip_members(path: Path) -> list[str]:
    with contextlib.suppress(zipfile.BadZipFile, OSError), zipfile.ZipFile(path) as archive:
        return archive.namelist()
    return []
