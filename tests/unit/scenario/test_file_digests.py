"""The hashes of input files."""

from __future__ import annotations

import hashlib

import pytest

from psgdsim.scenario import file_digests


@pytest.mark.parametrize(("nbytes", "is_kept"), [(9, False), (10, True)])
def test_only_the_hash_of_a_large_file_is_kept_for_other_processes(nbytes, is_kept, tmp_path, monkeypatch):
    kept = []
    monkeypatch.setattr(file_digests, "MIN_CACHED_NBYTES", 10)
    monkeypatch.setattr(file_digests, "SETTLE_SECONDS", -1.0)
    monkeypatch.setattr(file_digests, "HAS_CHANGE_TIME", True)
    monkeypatch.setattr(file_digests, "get_or_compute", lambda key, compute: kept.append(key) or compute())
    (tmp_path / "data").write_bytes(bytes(nbytes))
    assert file_digests.file_hash(tmp_path / "data") == hashlib.sha256(bytes(nbytes)).hexdigest()
    assert bool(kept) == is_kept
