"""Find the files of a Hugging Face model, in a folder or on the hub."""

from __future__ import annotations

import functools
from pathlib import Path
from typing import Final

from psgdsim.base.log import logger

CONFIG: Final = "config.json"
PREPROCESSOR: Final = "preprocessor_config.json"
WEIGHTS: Final = "model*.safetensors"

FILES: Final = (CONFIG, PREPROCESSOR, WEIGHTS, "model.safetensors.index.json")
"""The only files that are downloaded and read; none of them can hold code."""

MISSING_EXTRA: Final = 'needs transformers and peft: pip install -e ".[hugging-face]"'


def folder_of(name: str) -> Path:
    """Return the folder of a model: `name` itself, or the download of the hub's model of that name.

    Raises:
        ValueError: there is no such model, or it has no configuration or no weights as safetensors.
    """
    folder = Path(name) if Path(name).is_dir() else _downloaded(name)
    if not (folder / CONFIG).is_file():
        raise ValueError(f"{name}: expected a model of transformers, with a {CONFIG}")
    if not any(folder.glob(WEIGHTS)):
        raise ValueError(f"{name}: expected weights in model.safetensors; other formats can hold code and are not read")
    return folder


def files_of(name: str) -> list[Path]:
    """Return the files that define a model; see `folder_of`."""
    folder = folder_of(name)
    return sorted(file for pattern in FILES for file in folder.glob(pattern))


@functools.cache
def _downloaded(name: str) -> Path:
    try:
        import huggingface_hub
        from huggingface_hub.utils import tqdm
    except ImportError:
        raise ValueError(f"{name}: no such folder, and the hub {MISSING_EXTRA}") from None

    class Silent(tqdm):  # type: ignore[misc, unused-ignore]
        def __init__(self, *arguments: object, **keywords: object) -> None:
            super().__init__(*arguments, **{**keywords, "disable": True})

    try:
        if huggingface_hub.try_to_load_from_cache(name, CONFIG) is None:
            logger.info(f"model: downloading {name} from the Hugging Face hub")
        return Path(huggingface_hub.snapshot_download(name, allow_patterns=list(FILES), tqdm_class=Silent))
    except Exception as error:  # the hub's own errors, and those of its HTTP client
        reason = f"{type(error).__name__}: {error}".strip().splitlines()[0]
        raise ValueError(f"{name}: no such folder, and not available from the Hugging Face hub: {reason}") from None
