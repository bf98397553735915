"""The keys of an experiment whose ``model.kind`` is ``FILE.py:FUNCTION``. This module executes no file."""

import contextlib
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from goco_mpi.config.data_keys import WITHOUT_LOOK, DataConfig
from goco_mpi.config.schema import ModelConfig, RunConfig, is_own_model, replace
from goco_mpi.core.methods import method_class
from goco_mpi.core.methods.options import GossipOptions, owner_of
from goco_mpi.errors import InputError

MAX_AGE = 2
"""Default of ``method.max_age`` for such a model. Its gradient cannot be interrupted, so the message of a slow rank
grows old, and holds the others back. With a lower limit, short delays would keep the ranks from mixing."""
OF_OBJECT, FILE_OF_OBJECT = "object", "<program>.py"
"""``model.checksum``, and the file in ``model.kind``, of a model that a program has passed as an object."""
USED_KEYS = "model.kind", "model.arguments", "model.checksum", "data.partition", "data.shards"
FILLED_IN = "model.refit", "model.scaled_penalty", "data.max_categories", "data.reader_options"
"""Keys that are not refused for such a model, because the package may fill them in."""
_MODEL, _DATA = ModelConfig(search=False), DataConfig(**WITHOUT_LOOK)


def is_used(key: str) -> bool:
    """Return whether a key may matter for a model of the user, by its table."""
    return key.startswith(USED_KEYS) or not key.startswith(("model.", "data.", "path."))


def has_own_model(tables: Mapping[str, Any]) -> bool:
    """Return whether the tables of an experiment, which need not be valid, name a model of the user."""
    return isinstance(model := tables.get("model"), Mapping) and is_own_model(model.get("kind"))


def kind_of_object(model: object) -> str:
    """Return the ``model.kind`` that stands for a model that is an object, or a function of the seed."""
    name = re.sub(r"\W", "", getattr(model, "__name__", type(model).__name__))
    return f"{FILE_OF_OBJECT}:{name}"


def without_open_keys(config: RunConfig) -> RunConfig:
    """Give a model of the user a value for each key that a run decides from the data of a built-in one."""
    if not config.model.is_own:
        return config
    values = {f"data.{name}": value for name, value in WITHOUT_LOOK.items() if getattr(config.data, name) is None}
    return config.with_keys(values | {"model.search": config.model.search is True})


def check_keys(config: RunConfig, takes_random_gradients: bool) -> None:
    """Refuse the keys that only a built-in model can follow, or only a model of the user."""
    model, options = config.model, config.method
    if not model.is_own:
        if model.arguments or model.checksum:
            raise InputError(
                f"model.arguments and model.checksum need model.kind = 'FILE.py:FUNCTION'. Got '{model.kind}'. Leave "
                "them out."
            )
        return
    if not takes_random_gradients:
        solver = f" with method.solver = '{options.solver}'" if options.solver else ""
        raise InputError(
            f"method.kind = '{options.kind}'{solver} needs the exact gradients of a built-in model. Got model.kind = "
            f"{model.kind!r}. Use a method with a learning rate, such as 'goco' or 'allreduce'."
        )
    if unused := next(_unused_keys(config), None):
        raise InputError(
            f"{unused} needs a built-in model. Got model.kind = {model.kind!r}, whose function chooses the data and "
            "the loss. Leave the key out."
        )


def _unused_keys(config: RunConfig) -> Iterator[str]:
    for table, given, usual in (("model", config.model, _MODEL), ("data", config.data, _DATA)):
        for name in usual.__struct_fields__:
            if (key := f"{table}.{name}") not in USED_KEYS + FILLED_IN and getattr(given, name) != getattr(usual, name):
                yield key
    others = {
        "model.refit": config.model.refit,
        "model.scaled_penalty": config.model.scaled_penalty,
        "path.penalty": config.path.penalty,
        "method.preconditioned": config.method.preconditioned,
        "method.tolerance": config.method.tolerance,
        "record.optimum": config.record.optimum,
    }
    yield from (key for key, value in others.items() if value)


def with_short_max_age(config: RunConfig, given: Mapping[str, Any]) -> RunConfig:
    """Give `MAX_AGE` to GOCO and its baselines alike, unless the ``given`` options of the method say otherwise.

    Methods that conserve a sum or compress their messages need the old ones.
    """
    options, key = config.method, "method.max_age"
    is_plain = owner_of(options, "max_age") is GossipOptions and not method_class(options.kind).restarts
    is_chosen = "max_age" in given or key in config.decided or given.get("age_grows")
    if not (config.model.is_own and is_plain and options.late_messages == "use_older") or is_chosen:
        return config
    return config.with_decided({key: MAX_AGE})


def with_checksum(config: RunConfig) -> RunConfig:
    """Fill in ``model.checksum`` of an experiment that is to be computed.

    Raises
    ------
    InputError
        If the file cannot be read, or the experiment has another checksum.
    """
    model = config.model
    if not model.is_own:
        return config
    found = OF_OBJECT if model.kind.startswith(FILE_OF_OBJECT) else _checksum(*model.file_and_function)
    if model.checksum not in (None, found):
        raise InputError(
            f"model.kind = {model.kind!r} is not the model with model.checksum = {model.checksum!r}. Its file, or a "
            "file that it imports, has changed. Restore the files, or start a new run."
        )
    return replace(config, model=replace(model, checksum=found))


def _checksum(file: Path, function: str) -> str:
    import hashlib  # most runs do not need it

    digests = [hashlib.sha256(source).digest() for source in sources_of(file).values()]
    return hashlib.sha256(b"".join([function.encode(), *digests])).hexdigest()[:16]


def sources_of(file: Path) -> dict[Path, bytes]:
    """Return the content of a model's file, and that of the modules beside it that it imports."""
    sources, files = {}, [file]
    for one in files:  # the list grows
        try:
            sources[one] = source = one.read_bytes()
        except OSError as error:
            raise InputError(f"The file {str(one)!r} of model.kind cannot be read: {error.strerror}.") from None
        files += [found for found in dict.fromkeys(_imported_files(source, one, file.parent)) if found not in files]
    return sources


def _imported_files(source: bytes, file: Path, directory: Path) -> Iterator[Path]:
    """Yield the files below a directory that the import statements of a file may load."""
    import ast

    with contextlib.suppress(SyntaxError, ValueError, IndexError):  # the execution of the file reports these
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    yield from _files_of_module(directory, alias.name)
            elif isinstance(node, ast.ImportFrom):
                base = file.parents[node.level - 1] if node.level else directory
                for alias in node.names:
                    yield from _files_of_module(base, f"{node.module or ''}.{alias.name}")


def _files_of_module(base: Path, name: str) -> Iterator[Path]:
    if name.partition(".")[0] == "goco_mpi":
        return
    for part in filter(None, name.split(".")):
        base /= part
        yield from filter(Path.is_file, (base / "__init__.py", base.with_name(f"{part}.py")))
