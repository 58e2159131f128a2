"""Bytes become text: every encoding that is read gives the same text, and anything else one error."""

from __future__ import annotations

import gzip

import pytest

from psgdsim.base.io.files import decode
from psgdsim.base.tables import lines

WESTERN = ["x,y\n", "é", "50 µs", "t (°C);€;±\n1;2;3\n", "# “a”,½\nÄÖÜ,ß\n", "\x1b[0m,é\n"]
OTHERS = ["名前,値\n東京,1\n", "a,😀👍\n", "имя\n", "──── a\n"]


@pytest.mark.parametrize("text", WESTERN + OTHERS)
def test_unicode(text):
    forms = [text.encode(), text.encode("utf-8-sig"), text.encode("utf-16"), f"\ufeff{text}".encode("utf-16-be")]
    assert list(map(decode, forms)) == [text] * 4


@pytest.mark.parametrize("text", WESTERN)
def test_windows_1252(text):
    assert decode(text.encode("cp1252")) == text


@pytest.mark.parametrize("encoding", ["utf-8", "cp1252"])
@pytest.mark.parametrize("num_lines", range(30, 35))
def test_the_first_accent_may_come_late(encoding, num_lines, tmp_path, monkeypatch):
    monkeypatch.setattr(lines, "_BLOCK_NBYTES", 9)
    text = "a\n" * num_lines + "€é\n"
    (tmp_path / "a").write_bytes(text.encode(encoding))
    assert "".join(lines.TextFileLines(tmp_path / "a")) == text


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ("é\nö".encode() + b"\xf6\n", "2:2: expected text in UTF-8; got the byte 0xf6"),
        (b"\xef\xbb\xbfab\xf6\n", "1:3: expected text in UTF-8; got the byte 0xf6"),
        ("ä\nö".encode()[:-1], "2:1: expected text in UTF-8; got the byte 0xc3"),
        (b"\x7fELF\x02\x01\x01\0\0\x81", "1:8: expected text; got the byte 0x00"),
        (gzip.compress(b"a", mtime=0), "1:1: expected text; it is compressed"),
    ],
)
def test_what_is_no_text_is_refused_with_its_place(data, message):
    with pytest.raises(ValueError, match=f"^{message}"):
        decode(data)
