"""Downloads, from a server on loopback."""

from __future__ import annotations

import functools
import gzip
import hashlib
import http.server
import importlib
import io
import tarfile
import threading

import numpy as np
import pytest

from psgdsim.base.errors import DatasetError
from psgdsim.data import cifar10, mnist
from psgdsim.data.reading.files import DataFile
from psgdsim.data.vision import cifar

RECORDS = np.random.default_rng(0).integers(10, size=(6, 2, 3073)).astype(np.uint8)


@pytest.fixture
def requests(tmp_path, monkeypatch):
    """Serve the folder `served`, and return the paths that are asked for."""
    paths = []

    class Handler(http.server.SimpleHTTPRequestHandler):
        def log_request(self, *_):
            paths.append(self.path)

    server = http.server.HTTPServer(("127.0.0.1", 0), functools.partial(Handler, directory=tmp_path / "served"))
    thread = threading.Thread(target=server.serve_forever, args=[0.01])
    thread.start()
    monkeypatch.delenv("PSGDSIM_DATA_DIR", raising=False)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PSGDSIM_DATA_MIRROR", f"http://127.0.0.1:{server.server_port}/")
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    yield paths
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture
def archive(tmp_path, monkeypatch):
    path = tmp_path / "served" / "cifar10" / cifar.ARCHIVE.name
    path.parent.mkdir(parents=True)
    names = ["data_batch_3", "test_batch", "data_batch_1", "data_batch_2", "data_batch_5", "data_batch_4"]
    with tarfile.open(path, "w:gz") as packed:
        for name, rows in zip(names, RECORDS, strict=True):
            entry = tarfile.TarInfo(f"cifar-10-batches-bin/{name}.bin")
            entry.size = rows.nbytes
            packed.addfile(entry, io.BytesIO(rows.tobytes()))
    content = path.read_bytes()
    monkeypatch.setattr(cifar, "ARCHIVE", DataFile(path.name, len(content), hashlib.sha256(content).hexdigest()))
    return path


def test_cifar_is_downloaded_once_and_only_on_request(requests, archive):
    with pytest.raises(DatasetError, match="or set download: true"):
        cifar10().load(0)
    assert requests == []
    data = cifar10(download=True).load(0)
    assert data.train_targets.tolist() == RECORDS[[2, 3, 0, 5, 4], :, 0].ravel().tolist()
    np.testing.assert_allclose(data.test_inputs[1, 0, 2] * 255, RECORDS[1, 1, 3::1024], rtol=1e-6)
    assert len(cifar10(download=True).load(0).train_inputs) == len(cifar10().load(0).train_inputs) == 10
    assert requests == ["/cifar10/cifar-10-binary.tar.gz"]


@pytest.mark.parametrize(("content", "reason"), [(b"<html>", "expected sha256"), (None, "404")])
def test_a_wrong_or_missing_file_is_not_kept(requests, archive, tmp_path, content, reason):
    archive.unlink() if content is None else archive.write_bytes(content)
    with pytest.raises(DatasetError, match=f"cannot download http://127.0.0.1.*{reason}"):
        cifar10(download=True).load(0)
    assert [each for each in (tmp_path / "cache").rglob("*") if each.is_file()] == []


def test_mnist_is_checked_after_unpacking(requests, tmp_path, monkeypatch):
    folder, sha256 = tmp_path / "served" / "mnist", {}
    folder.mkdir(parents=True)
    for part in ("train", "t10k"):
        for kind, shape in (("images", (2, 28, 28)), ("labels", (2,))):
            content = bytes([0, 0, 8, len(shape)]) + np.array(shape, ">i4").tobytes() + np.ones(shape, "u1").tobytes()
            (folder / f"{part}-{kind}-idx{len(shape)}-ubyte.gz").write_bytes(gzip.compress(content))
            sha256[f"{part}-{kind}"] = hashlib.sha256(content).hexdigest()
    monkeypatch.setattr(importlib.import_module("psgdsim.data.vision.mnist"), "MNIST_SHA256", sha256)
    assert mnist(download=True).load(0).train_targets.tolist() == [1, 1]
    assert len(requests) == 4
