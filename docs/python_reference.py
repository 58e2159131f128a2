"""The Python interface as Markdown, from its docstrings; `make_reference.py` writes it to a file."""

from __future__ import annotations

import inspect
import re
import textwrap
from dataclasses import is_dataclass
from importlib import import_module
from pathlib import Path
from typing import Any

LIST = Path(__file__).parent / "formats" / "api.md"
"""What is public: sections with lines such as "- `module`: `name`, `name` (`member`, `member`)"."""

HEAD = """# Python interface

How to use the [public names](../formats/api.md). The first section is for scripts and notebooks, the rest for
[parts of your own](../parts.md).
"""

_MEANT = re.compile(r"((?<! )\*|\*(?! )|<(?=\w)|~|\b_|_\b|\](?=\())")
"""Characters that Markdown would take for emphasis, HTML or links."""


def python_page() -> str:
    """Return the page."""
    lines = [HEAD]
    for title, section in re.findall(r"^## (.*)\n((?:(?!## ).*\n?)*)", LIST.read_text(encoding="utf-8"), re.MULTILINE):
        lines.append(f"## {title}\n")
        for module, names in re.findall(r"^- `([\w.]+)`: (.*(?:\n  .*)*)", section, re.MULTILINE):
            for name, members in re.findall(r"`(\w+)`(?:\s\(([^)]*)\))?", names):
                found = getattr(import_module(module), name)
                lines.append(_entry(f"{module}.{name}", found, "###"))
                for each in re.findall(r"\w+", members):
                    member = getattr(found, each)
                    owner = name if inspect.ismethod(member) else re.sub("^(run|sweep|random)", "", name.lower())
                    lines.append(_entry(f"{owner}.{each}", member, "####"))
    return "\n".join(lines)


def _entry(name: str, found: Any, level: str) -> str:
    """Return a heading, how to call it, and its docstring."""
    call = _signature(found) if callable(found) else ""
    title = name.rpartition(".")[2]
    wait = "await " if inspect.iscoroutinefunction(found) else ""
    lines = textwrap.wrap(f"{wait}{name}{call}", 110, subsequent_indent="    ", break_on_hyphens=False)
    signature = "```python\n{}\n```\n\n".format("\n".join(lines)) if call else f"`{name}`\n\n"
    return f"{level} {title}\n\n{signature}{_docstring(inspect.getdoc(found) or '')}\n"


def _signature(found: Any) -> str:
    """Return the parameters with their defaults, without types."""
    if inspect.isclass(found) and (issubclass(found, Exception) or inspect.isabstract(found)):
        return ""
    signature = inspect.signature(found)
    bare = [each.replace(annotation=each.empty) for each in signature.parameters.values() if each.name != "self"]
    bare = [each.replace(default=object()) if is_dataclass(each.default) else each for each in bare]  # as `...`
    text = str(signature.replace(parameters=bare, return_annotation=signature.empty))
    return re.sub(r"=<.*?>(?=, \w+=|, \*|\))", "=...", text)


def _docstring(text: str) -> str:
    """Return a docstring in Google style as Markdown."""
    body, *sections = re.split(r"^(\w+):\n(?= {4})", text, flags=re.MULTILINE)
    parts = [escape(body.strip())]
    for name, content in zip(sections[::2], sections[1::2], strict=True):
        inner, rest = _dedented(content)
        parts.append(_example(inner) if name == "Example" else f"**{name}:**\n\n{_entries(inner, name)}")
        parts += [escape(rest)] if rest else []
    return "\n\n".join(parts)


def _dedented(content: str) -> tuple[str, str]:
    """Divide what follows a section's title into the section and the paragraphs after it."""
    match = re.match(r"((?: {4}.*\n?|\s*\n)+)", content)
    end = match.end() if match else 0
    return textwrap.dedent(content[:end]).strip(), content[end:].strip()


def _example(text: str) -> str:
    text = text.replace("  # doctest: +SKIP", "")
    return f"```pycon\n{text}\n```" if text.startswith(">>>") else f"```python\n{text}\n```"


def _entries(text: str, name: str) -> str:
    if name not in {"Args", "Attributes", "Raises"}:
        return escape(text)
    entries = re.findall(r"^(\w+): (.*(?:\n {4}.*)*)", text, re.MULTILINE)
    return "\n".join(f"- `{key}`: {escape(' '.join(help_text.split()))}" for key, help_text in entries)


def escape(text: str) -> str:
    """Return plain text, in which only `code` and **bold:** mean something, as Markdown."""
    pieces = re.split(r"(`[^`]+`|\*\*[A-Z][^*]*:\*\*)", text)
    return "".join(piece if i % 2 else _MEANT.sub(r"\\\1", piece) for i, piece in enumerate(pieces))
