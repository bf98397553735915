"""Find the files that the runs of a job read, so that its container can see them."""

import glob
import os
import re
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from goco_mpi.config.data_source import NO_PATHS, split_source
from goco_mpi.config.reading import read_toml
from goco_mpi.config.schema import RunConfig


def inputs_of(file: str, settings: Iterable[str], configs: Collection[RunConfig]) -> tuple[str, ...]:
    """Return the files and directories that an experiment or a sweep names, with these ``--set`` options and runs."""
    path = Path(file)
    tables = read_toml(path, "experiment")
    texts = [*_texts(tables), *(setting.partition("=")[2].strip("\"' ") for setting in settings)]
    found = list(_files(texts, path.parent))
    if isinstance(base := tables.get("base"), str):
        found += inputs_of(str(path.parent / base), (), ())
    for source in {config.data.source for config in configs}.difference(NO_PATHS):
        found += _data(split_source(source)[0])
    found += [str(config.model.file_and_function[0].parent) for config in configs if config.model.is_own]
    return tuple(sorted(set(found)))


def _texts(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _texts(item)


def _files(texts: Iterable[str], directory: Path) -> Iterator[str]:
    """Yield the files that some texts name, from the working directory or from that of their own file."""
    for text in texts:
        yield from filter(os.path.isfile, (text, str(directory / text)))  # Path would raise an error for a long text


def _data(path: str) -> Iterator[str]:
    """Yield a path, the directory before the wildcards of a pattern, and the directories of its linked files."""
    yield path
    if wildcard := re.search(r"[^/]*[*?[]", path):
        yield path[: wildcard.start()] or "."
    for part in map(Path, (*glob.glob(path), *glob.glob(f"{glob.escape(path)}/*"))):  # noqa: PTH207
        if part.is_symlink():
            yield str(part.resolve().parent)
