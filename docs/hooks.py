"""Add pages to the documentation site; mkdocs calls the functions ``on_*``.

The README and other pages of the repository become pages of the site. The reference of the experiment file and that of
the command line are made from the code, so that neither is written twice. The first one is also a file of the package,
which ``python docs/hooks.py`` writes again.
"""

import argparse
import inspect
import logging
import os
import posixpath
import re
import types
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

import msgspec

from goco_mpi.cli import main
from goco_mpi.config import schema
from goco_mpi.config.json_schema import field_meanings
from goco_mpi.config.keys import Key, keys_of, metas, names_in
from goco_mpi.core.methods import method_class, method_kinds
from goco_mpi.core.methods.options import MethodOptions
from goco_mpi.core.table import Table

if TYPE_CHECKING:
    from mkdocs.config.defaults import MkDocsConfig
    from mkdocs.structure.files import Files
    from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parent.parent
KEYS_PAGE = "goco_mpi/config/keys.md"
MOVED = {
    "README.md": "index.md",
    "CONTRIBUTING.md": "contributing.md",
    "CHANGELOG.md": "changelog.md",
    "examples/README.md": "examples.md",
    "jobscripts/README.md": "jobscripts.md",
    "tests/README.md": "tests.md",
    KEYS_PAGE: "reference/experiment-file.md",
}
"""Pages of the repository outside docs/, and where they are on the site."""
WORDS = {int: "whole number", float: "number", str: "text", bool: "true or false", tuple: "list", dict: "table"}


@dataclass(frozen=True)
class Row:
    """A key of the experiment file in the reference.

    Attributes
    ----------
    name : str
        The full name, such as ``data.source``.
    type, default, unit, meaning : str
    condition : str
        With which values of another key it exists; empty for keys that always exist.
    numeric : bool
        Whether it may be a number.
    """

    name: str
    type: str
    default: str
    unit: str
    meaning: str
    condition: str
    numeric: bool


def sections() -> Iterator[tuple[str, str, list[Row]]]:
    """Yield name, purpose and keys of each table of the experiment file, then of the options of each method."""
    for name, table in _tables(schema.RunConfig, ""):
        yield name, inspect.getdoc(table) or "", _rows(table, name, MethodOptions)
    for kind in method_kinds():
        options = method_class(kind).options
        rows = _rows(options, "method", options)
        yield kind, inspect.getdoc(options) or "", [row for row in rows if row.name != "method.kind"]


def _tables(table: type[Table], name: str) -> Iterator[tuple[str, type[Table]]]:
    yield name, table
    for field, kind in get_type_hints(table).items():
        if isinstance(kind, type) and issubclass(kind, Table):
            yield from _tables(kind, f"{name}.{field}".lstrip("."))


def _rows(table: type[Table], name: str, options: type[MethodOptions]) -> list[Row]:
    keys, texts = keys_of(options), field_meanings(table)
    names = {field: f"{name}.{field}".lstrip(".") for field in table.__struct_fields__}
    return [_row(full, keys[full], texts.get(field, "")) for field, full in names.items() if full in keys]


def _row(name: str, key: Key, meaning: str) -> Row:
    kinds = [kind for kind in _plain(key.type) if kind is not type(None)]
    values = " or ".join(f"`{value}`" for value in key.needs_values)
    units = dict.fromkeys(meta.extra["unit"] for meta in metas(key.type) if meta.extra and "unit" in meta.extra)
    names = [*names_in(key.type), *("true", "false") * (bool in kinds and str in kinds)]
    return Row(
        name=name,
        type=", ".join(f"`{value}`" for value in names) or " or ".join(WORDS[kind] for kind in kinds),
        default="" if key.default in (None, "", msgspec.NODEFAULT) else toml(key.default),
        unit=" ".join(units),
        meaning=meaning,
        condition=f"Only with `{key.needs_key}` = {values}." if key.needs_key else "",
        numeric=any(kind in (int, float) for kind in kinds),
    )


def _plain(hint: Any) -> list[type]:
    """Return the types that a key may have, without annotations."""
    if get_origin(hint) is Annotated:
        return _plain(get_args(hint)[0])
    if get_origin(hint) in (Union, types.UnionType):
        return [kind for part in get_args(hint) for kind in _plain(part)]
    if get_origin(hint) is Literal:
        return [type(get_args(hint)[0])]
    return [get_origin(hint) or hint]


def toml(value: object) -> str:
    """Return a default as one writes it into an experiment file."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, tuple):
        return f"[{', '.join(map(toml, value))}]"
    return f'"{value}"' if isinstance(value, str) else f"{value}"


def keys_page() -> str:
    """Return the reference of the experiment file."""
    lines = [
        "<!-- python docs/hooks.py writes this page from the classes of the keys. -->",
        "# The experiment file",
        "",
        "All keys with their types, defaults and units. The file is TOML. `--set KEY=VALUE` changes a key from the",
        "command line. Leave a key out to have its default. Wrong values are refused before the first round.",
        "",
        "Only `data.source` is required. If the column of defaults is empty, the key is off, or its meaning has the",
        "default. [The run decides](../../docs/data.md#what-the-run-decides) some keys from the data.",
    ]
    kinds, shared = method_kinds(), shared_options()
    for name, purpose, rows in sections():
        if name == kinds[0]:
            lines += ["", "## The options of the methods", "", "Each method has its own options in `[method]`."]
            lines += ["", "### Shared options", "", "The section of each method names those that it has."]
            lines += _table(shared)
        title = f"### `{name}`" if name in kinds else f"## `[{name}]`" if name else "## Top level"
        lines += ["", title, "", cell(purpose)]
        if name in kinds and (names := [f"`{row.name.removeprefix('method.')}`" for row in rows if row in shared]):
            lines += ["", f"[Shared options](#shared-options): {', '.join(names)}."]
        lines += _table([row for row in rows if row not in shared])
    return "\n".join(lines) + "\n"


def shared_options() -> list[Row]:
    """Return the options that several methods have with the same type, default and meaning."""
    counts = Counter(row for name, _, rows in sections() if name in method_kinds() for row in rows)
    most_common = {row.name: row for row, count in reversed(counts.most_common()) if count > 1}
    return [row for row in counts if most_common.get(row.name) == row]


def _table(rows: list[Row]) -> list[str]:
    conditions = {row.condition for row in rows}
    common = conditions.pop() if len(conditions) == 1 and len(rows) > 1 else ""
    lines = ["", cell(common)] if common else []
    lines += ["", "| key | type | default | unit | meaning |", "|---|---|---|---|---|"] if rows else []
    for row in rows:
        default = f"`{row.default}`" if row.default else ""
        meaning = row.meaning if common else f"{row.meaning} {row.condition}".strip()
        lines.append(f"| `{row.name}` | {row.type} | {default} | {row.unit} | {cell(meaning)} |")
    return lines


def cell(text: str) -> str:
    """Return a text for a cell of a table, with the characters of Markdown escaped outside of code."""
    parts = text.replace("``", "`").replace("|", "\\|").split("`")
    parts[::2] = [re.sub(r"([*_\[])", r"\\\1", part) for part in parts[::2]]
    return "`".join(parts)


def commands_page() -> str:
    """Return the reference of the command line: what ``goco COMMAND --help`` prints."""
    parser = main.parser()
    lines = ["# The command line", "", *_help(parser)]
    commands = subcommands(parser)
    for purposes in main.COMMANDS.values():
        for name, purpose in purposes.items():
            lines += ["", f"## `goco {name}`", "", f"{purpose[0].upper()}{purpose[1:]}.", "", *_help(commands[name])]
    return "\n".join(lines) + "\n"


def subcommands(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    """Return the parsers of a parser's commands."""
    (commands,) = (action for action in parser._actions if isinstance(action, argparse._SubParsersAction))
    return dict(commands.choices)


def _help(parser: argparse.ArgumentParser) -> list[str]:
    parser.formatter_class = lambda prog: argparse.HelpFormatter(prog, max_help_position=30, width=110)
    return ["```text", parser.format_help().rstrip(), "```"]


def moved_links(markdown: str, source: str, place: str) -> str:
    """Return a page with its relative links as they are on the site.

    Parameters
    ----------
    markdown : str
    source : str
        The page in the repository, such as ``docs/clusters.md``.
    place : str
        On the site, such as ``clusters.md``.
    """

    def link(found: re.Match[str]) -> str:
        target, anchor = found[1], found[2] or ""
        if re.match(r"[a-z]+:", target) or not target:
            return found[0]
        path = posixpath.normpath(posixpath.join(posixpath.dirname(source), target))
        there = MOVED.get(path, path.removeprefix("docs/"))
        return f"]({posixpath.relpath(there, posixpath.dirname(place) or '.')}{anchor})"

    return re.sub(r"\]\(([^)#\s]*)(#[^)\s]*)?\)", link, markdown)


def on_config(config: MkDocsConfig) -> MkDocsConfig:
    """Replace each folder in the navigation by its pages, with its README first."""
    for part in config.nav or ():
        for title, entry in part.items():
            part[title] = _pages(entry)
    return config


def _pages(entry: Any) -> Any:
    if isinstance(entry, list):
        return [_pages(item) for item in entry]
    if isinstance(entry, dict):
        return {title: _pages(item) for title, item in entry.items()}
    if not entry.endswith("/"):
        return entry
    names = sorted(page.name for page in (ROOT / "docs" / entry).glob("*.md"))
    return [entry + name for name in sorted(names, key=lambda name: name != "README.md")]


def on_files(files: Files, *, config: MkDocsConfig) -> Files:
    """Add what is made, and what is elsewhere in the repository."""
    from mkdocs.structure.files import File

    files.append(File.generated(config, "reference/command-line.md", content=commands_page()))
    for source, place in MOVED.items():
        files.append(File.generated(config, place, content=(ROOT / source).read_text()))
    for name in sorted(linked_code()):
        files.append(File.generated(config, name, abs_src_path=os.fspath(ROOT / name)))
    return files


def linked_code() -> set[str]:
    """Return the programs, scripts and experiments of the repository to which a page links."""
    pages = [*(ROOT / source for source in MOVED), *(ROOT / "docs").rglob("*.md")]
    return {
        (page.parent / target).resolve().relative_to(ROOT).as_posix()
        for page in pages
        for target in re.findall(r"\]\(([^):\s]+\.(?:py|sh|toml))\)", page.read_text())
    }


def on_page_markdown(markdown: str, *, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Let links lead to where things are on the site."""
    place = page.file.src_uri
    source = next((source for source, there in MOVED.items() if there == place), f"docs/{place}")
    return moved_links(markdown, source, place)


def on_post_page(output: str, *, page: Page, config: MkDocsConfig) -> str:
    """Warn of what a page would fetch from elsewhere: readers may be offline, and what they read is their own."""
    for address in re.findall(
        r"<(?:script|img|iframe|link(?=[^>]*stylesheet))[^>]*(?:src|href)=[\"']?((?:https?:)?//[^\"' >]+)", output
    ):
        logging.getLogger("mkdocs.hooks").warning("%s fetches %s.", page.file.src_uri, address)
    return output


if __name__ == "__main__":
    (ROOT / KEYS_PAGE).write_text(keys_page())
