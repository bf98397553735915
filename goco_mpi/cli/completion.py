"""The command ``goco completion``: print a script that completes command lines in bash or zsh.

The script contains all commands, options and keys of ``--set``, so that no Python is started for a completion.
"""

import argparse
from collections.abc import Iterator
from pathlib import Path

from goco_mpi.errors import InputError

KEYS_FUNCTION = "_goco_keys"
"""Shell function that completes a key of an experiment file."""


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    try:
        import shtab
    except ImportError:
        raise InputError("goco completion needs shtab: pip install shtab.") from None
    for command in _parsers(options.parser):
        for action in command._actions:
            metavar = str(action.metavar)
            if action.dest == "set":
                action.complete = {"bash": KEYS_FUNCTION, "zsh": KEYS_FUNCTION}  # type: ignore[attr-defined]
            elif "DIR" in metavar and "FILE" not in metavar and ".toml" not in metavar:
                action.complete = shtab.DIRECTORY  # type: ignore[attr-defined]
            elif action.type is Path or ".toml" in metavar or metavar == "FILE":
                action.complete = shtab.FILE  # type: ignore[attr-defined]
    words = " ".join(f"{name}=" for name in key_names())
    lines = {"bash": f'compgen -W "{words}" -- "$1"', "zsh": f"compadd -S '' -- {words}"}
    preamble = f"{KEYS_FUNCTION}() {{\n  {lines[options.shell]}\n}}"
    print(shtab.complete(options.parser, options.shell, preamble=preamble).rstrip())
    return 0


def key_names() -> list[str]:
    """Return the full names of all keys of an experiment file.

    Examples
    --------
    >>> key_names()[:3]
    ['seed', 'rounds', 'data.source']
    """
    from goco_mpi.config.keys import keys_of
    from goco_mpi.core.methods import method_class, method_kinds

    return list(dict.fromkeys(key for kind in method_kinds() for key in keys_of(method_class(kind).options)))


def _parsers(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    yield parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield from _parsers(command)
