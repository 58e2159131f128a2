"""Load one of Hugging Face's `tokenizers` from a file, a folder or the hub."""

from __future__ import annotations

import contextlib
import importlib.metadata
import json
import re
import zlib
from pathlib import Path
from typing import Any, Final

from psgdsim.base.io.files import decode
from psgdsim.base.libraries.extras import install_command
from psgdsim.data.source import DataProvenance

TOKENIZER_FILE: Final = "tokenizer.json"

_CONFIG_FILES: Final = ("tokenizer_config.json", "config.json", "chat_template.jinja")
_FINGERPRINT_GLOBS: Final = ("*token*.json", "config.json", "vocab*", "merges.txt", "*.model", "*.jinja", "*/*.jinja")
_HUB_NAME: Final = re.compile(r"(\w[\w.-]*/)?\w[\w.-]*(?<!\.json)")


AUTO_TOKENIZER: Final = "auto"
"""Stands for the tokenizer of the scenario's model."""


def named_tokenizer(tokenizer: str | None) -> str | None:
    """Return the key `tokenizer`; `auto` means bytes unless a scenario has replaced it with its model's."""
    return None if tokenizer == AUTO_TOKENIZER else tokenizer


def load_tokenizer(name: str, source: DataProvenance) -> Any:
    """Return a `tokenizers.Tokenizer` without padding, truncation or randomness.

    Args:
        name: a `tokenizer.json`, a model's folder, or a model's name on the hub.
        source: records the guesses.

    Raises:
        ValueError: the tokenizer cannot be read, or a library is missing.
    """
    try:
        import tokenizers  # noqa: F401
    except ImportError:
        raise ValueError(f"tokenizer: needs a library: {install_command('tokenizers')}") from None
    try:
        tokenizer = _read_tokenizer(name)
    except Exception as error:  # the libraries have no common class for that
        reason = str(error).strip().partition("\n")[0]
        raise ValueError(f"tokenizer: {name}: cannot be read as a file, a folder or a hub name: {reason}") from None
    tokenizer.no_padding()  # a file may ask for texts of one length
    tokenizer.no_truncation()
    for setting in ("dropout", "alpha"):  # of BPE and Unigram; all ranks and runs must get the same tokens
        if getattr(tokenizer.model, setting, None):
            setattr(tokenizer.model, setting, None)
            source.guesses.append(f"the tokenizer's random {setting} is switched off")
    return tokenizer


def load_chat_tokenizer(name: str | None, plain: Any) -> tuple[Any, bool]:
    """Return a `transformers` tokenizer, and whether the accompanying configuration is for an encoder-decoder.

    Args:
        name: as in `load_tokenizer`; None for bytes, which have no tokenizer.
        plain: the result of `load_tokenizer`.

    Raises:
        ValueError: the tokenizer cannot be read, or a library is missing.
    """
    if name is None:
        return None, False
    try:
        import transformers
    except ImportError:
        raise ValueError(f"tokenizer: chat templates need transformers: {install_command('hugging-face')}") from None
    path, folder = Path(name), _model_folder(name)
    is_bare = path.exists() and not any((folder / filename).is_file() for filename in _CONFIG_FILES)
    if is_bare:
        return transformers.PreTrainedTokenizerFast(tokenizer_object=plain), False
    location = str(folder) if path.exists() else name
    try:
        tokenizer = transformers.AutoTokenizer.from_pretrained(location, trust_remote_code=False)
        file = transformers.utils.cached_file(location, "config.json", _raise_exceptions_for_missing_entries=False)
        file = file or next(folder.glob("adapter_config.json"), None)  # an adapter has no configuration of a model
        config = json.loads(Path(file).read_bytes()) if file else {}
    except Exception as error:  # the libraries have no common class for that
        raise ValueError(f"tokenizer: {name}: transformers cannot read it: {' '.join(str(error).split())}") from None
    if getattr(tokenizer.backend_tokenizer.model, "dropout", None):
        tokenizer.backend_tokenizer.model.dropout = None
    return tokenizer, bool(config.get("is_encoder_decoder")) or config.get("task_type") == "SEQ_2_SEQ_LM"


def _model_folder(name: str) -> Path:
    path = Path(name)
    return path.parent if path.is_file() and path.name == TOKENIZER_FILE else path


def tokenizer_fingerprint(name: str | None) -> list[object] | None:
    """Return the versions and checksums that identify a tokenizer, without loading it; None if unknown."""
    if name is None:
        return []
    try:
        versions = [importlib.metadata.version(package) for package in ("tokenizers", "transformers")]
        if not Path(name).exists():
            from huggingface_hub import hf_hub_download

            return [*versions, Path(hf_hub_download(name, "config.json")).parent.name]  # the commit
        path = _model_folder(name)
        files = [path] if path.is_file() else sorted({file for glob in _FINGERPRINT_GLOBS for file in path.glob(glob)})
        return [*versions, *((file.name, zlib.crc32(file.read_bytes())) for file in files)]
    except Exception:  # loading it tells what is wrong
        return None


def _read_tokenizer(name: str) -> Any:
    from huggingface_hub import errors, hf_hub_download, try_to_load_from_cache

    path = Path(name)
    if path.is_dir():
        json_file = path / TOKENIZER_FILE
        return _read_tokenizer_json(json_file) if json_file.exists() else _convert_vocabulary_files(name)
    if path.exists() or not _HUB_NAME.fullmatch(name):
        return _read_tokenizer_json(path)
    try:
        return _read_tokenizer_json(Path(hf_hub_download(name, TOKENIZER_FILE)))
    except errors.LocalEntryNotFoundError:  # the hub cannot be reached, but the cache may have older files
        cached = (try_to_load_from_cache(name, file) for file in ("config.json", "tokenizer_config.json"))
        folders = {str(Path(file).parent) for file in cached if isinstance(file, str)}
        for location in (*folders, name):  # a mirror may answer so for a file that the model lacks
            with contextlib.suppress(OSError, ValueError):
                return _convert_vocabulary_files(location)
        raise
    except errors.EntryNotFoundError:
        return _convert_vocabulary_files(name)


def _read_tokenizer_json(path: Path) -> Any:
    """Read a `tokenizer.json`; the library's own reader refuses the encodings of Windows."""
    from tokenizers import Tokenizer

    return Tokenizer.from_str(decode(path.read_bytes()))


def _convert_vocabulary_files(name: str) -> Any:
    """Return the tokenizer of a model that has only older files, such as `vocab.txt`."""
    try:
        from transformers import AutoTokenizer
    except ImportError:
        raise ValueError(
            f"it has no {TOKENIZER_FILE}; other files need a library: {install_command('hugging-face')}"
        ) from None
    try:
        tokenizer = AutoTokenizer.from_pretrained(name, trust_remote_code=False)
    except ValueError as error:
        raise ValueError(f"it has no {TOKENIZER_FILE}, and transformers says: {' '.join(str(error).split())}") from None
    if not tokenizer.get_vocab().keys() - tokenizer.all_special_tokens:  # as made from a config.json alone
        raise ValueError(f"it has no {TOKENIZER_FILE} and no other vocabulary; name the model that it was trained from")
    return tokenizer.backend_tokenizer
