"""Find the files of a Hugging Face model, in a folder or on the hub."""

from __future__ import annotations

import functools
from pathlib import Path
from typing import Final

from psgdsim.base.io import model_metadata
from psgdsim.base.libraries.extras import install_command
from psgdsim.base.output.log import logger

CONFIG: Final = "config.json"
PREPROCESSOR: Final = "preprocessor_config.json"
WEIGHTS: Final = "model*.safetensors"

FILES: Final = (CONFIG, PREPROCESSOR, WEIGHTS, "model.safetensors.index.json", model_metadata.METADATA_FILE)
"""The files that training reads; none can contain code."""

GENERATION: Final = "generation_config.json"

_TOKENIZER_PATTERNS: Final = (CONFIG, "token*.json", "*token*s*.json", "vocab*", "merges.txt", "*.model", "*.jinja")


def missing_extra_message(*, needs_peft: bool = True) -> str:
    """Return the end of a message about a library of Hugging Face that is not installed."""
    if not needs_peft:
        return f"needs transformers and torch: {install_command('hugging-face', without='peft')}"
    return f"needs transformers and peft: {install_command('hugging-face')}"


def model_folder(name: str, revision: str | None = None) -> Path:
    """Return the folder of a model: `name` itself, or the download of the hub's model of that name.

    Raises:
        ValueError: there is no such model, or the configuration or the safetensors weights are missing.
    """
    folder = _find_or_download(name, revision, (*FILES, GENERATION))
    if not (folder / CONFIG).is_file():
        hint = "; an adapter goes into weights, and its base model into name" if any(folder.glob("adapter_*")) else ""
        raise ValueError(f"{name}: expected a model of transformers, with a {CONFIG}{hint}")
    if not any(folder.glob(WEIGHTS)):
        raise ValueError(f"{name}: expected weights in model.safetensors; other formats can hold code and are not read")
    return folder


def model_files(name: str, revision: str | None = None) -> list[Path]:
    """Return the files that define a model; see `model_folder`."""
    folder = model_folder(name, revision)
    return sorted(file for pattern in FILES for file in folder.glob(pattern))


def config_path(name: str) -> Path:
    """Return the configuration file of `name`: a file, a folder, or a hub model (only that file is fetched)."""
    path = Path(name).expanduser()
    if path.is_dir():
        return path / CONFIG
    if path.is_file() or path.suffix == ".json":
        return path
    return _download_snapshot(name, None, (CONFIG,)) / CONFIG


def tokenizer_folder(name: str, revision: str) -> Path:
    """Return a folder with the tokenizer that a model of the hub had at a revision."""
    return _find_or_download(name, revision, _TOKENIZER_PATTERNS)


def _find_or_download(name: str, revision: str | None, patterns: tuple[str, ...]) -> Path:
    if not Path(name).is_dir():
        return _download_snapshot(name, revision, patterns)
    if revision is not None:
        raise ValueError(f"revision: expected none, because {name} is a folder; got {revision!r}")
    return Path(name)


@functools.cache
def _download_snapshot(name: str, revision: str | None, patterns: tuple[str, ...]) -> Path:
    try:
        import huggingface_hub
        from huggingface_hub.constants import HF_HUB_OFFLINE
        from huggingface_hub.utils import tqdm
    except ImportError:
        advice = missing_extra_message(needs_peft=patterns != (CONFIG,))
        raise ValueError(f"{name}: no such folder, and the hub {advice}") from None

    class Silent(tqdm):  # type: ignore[misc, unused-ignore]
        def __init__(self, *arguments: object, **keywords: object) -> None:
            super().__init__(*arguments, **{**keywords, "disable": True})

    try:
        if huggingface_hub.try_to_load_from_cache(name, CONFIG, revision=revision) is None:
            subject = f"the configuration of {name}" if patterns == (CONFIG,) else name
            logger.info(f"model: downloading {subject} from the Hugging Face hub")
        folder = huggingface_hub.snapshot_download(
            name,
            revision=revision,
            allow_patterns=list(patterns),
            local_files_only=HF_HUB_OFFLINE,  # some versions ask the hub about a commit even then
            tqdm_class=Silent,
        )
        return Path(folder)
    except Exception as error:  # the hub's own errors, and those of its HTTP client
        if GENERATION in patterns:  # offline, the cache may have all but this file
            return _download_snapshot(name, revision, FILES)
        at = "" if revision is None else f" at the revision {revision!r}"
        reason = f"{type(error).__name__}: {error}".strip().splitlines()[0]
        raise ValueError(f"{name}: no such folder, and not available from the Hugging Face hub{at}: {reason}") from None
