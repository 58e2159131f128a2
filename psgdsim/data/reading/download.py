"""Download a data set's files, only at a scenario's request."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path
from typing import Final

from psgdsim.base.errors import DatasetError
from psgdsim.base.libraries.extras import install_command
from psgdsim.data.reading.files import DATA_DIR_VARIABLE, DataFile, cache_folder, load_file

MIRROR_VARIABLE: Final = "PSGDSIM_DATA_MIRROR"

URLS: Final = {
    "mnist": "https://ossci-datasets.s3.amazonaws.com/mnist",
    "fashion_mnist": "http://fashion-mnist.s3-website.eu-central-1.amazonaws.com",
    "cifar10": "https://www.cs.toronto.edu/~kriz",
}
"""The base URLs that torchvision uses; a file is kept only if its checksum is right."""

TIMEOUT: Final = 60
"""The timeout for each response of the server [s]."""


def load_or_download(dataset: str, file: DataFile, folders: list[Path], advice: str, *, download: bool) -> bytes:
    """Return the content of a file as `load_file` does; with `download`, a missing file is fetched into the cache.

    Raises:
        DatasetError: the file is not there and cannot, or may not, be downloaded.
    """
    try:
        return load_file(file, folders, f"{advice}; or set download: true")
    except DatasetError:
        if not download:
            raise
    mirror, folder = os.environ.get(MIRROR_VARIABLE), cache_folder(dataset)
    if folder is None:
        raise DatasetError(f"data {dataset}: download: expected a cache folder: set XDG_CACHE_HOME")
    name = file.name.removesuffix(".gz") + ".gz"
    url = f"{mirror.rstrip('/')}/{dataset}/{name}" if mirror else f"{URLS[dataset]}/{name}"
    try:
        return _download(url, file, folder / name)
    except (OSError, ValueError, DatasetError) as error:
        raise DatasetError(
            f"data {dataset}: cannot download {url}: {error}\nname another server in ${MIRROR_VARIABLE}, or copy the "
            f"file into the folder {dataset} of ${DATA_DIR_VARIABLE}"
        ) from None


def _download(url: str, file: DataFile, path: Path) -> bytes:
    """Download and verify a file, then move it into place; several processes may do so at once."""
    try:
        import pooch
    except ImportError:
        raise ValueError(f"needs a library: {install_command('download')}") from None
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=path.parent) as folder:
        partial = Path(folder, path.name)
        pooch.HTTPDownloader(timeout=TIMEOUT, chunk_size=2**20)(url, str(partial), None)
        content = file.read(partial)  # mirrors compress differently, so pooch's checksum of the file would not do
        partial.replace(path)
    return content
