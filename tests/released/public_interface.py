"""Describe what programs may rely on: documented names with their signatures, commands, flags and keys.

The description of a release is written once, in its clone and with its Python::

    python tests/released/public_interface.py > tests/released/interface-RELEASE.json
"""

import argparse
import ast
import dataclasses
import importlib
import inspect
import json
import pkgutil
import re
from pathlib import Path

import goco_mpi
from goco_mpi.cli.main import parser
from goco_mpi.config.keys import keys_of, names_in
from goco_mpi.core.methods import method_class, method_kinds


def documented_names(clone):
    """Return ``module:name`` of all that the package exports, the reference lists, or pages and examples import."""
    names = {f"goco_mpi:{name}" for name in goco_mpi.__all__}
    for file in [clone / "README.md", *clone.glob("docs/**/*.md"), *clone.glob("examples/**/*.py")]:
        text = file.read_text()
        for module, imported in re.findall(r"from (goco_mpi[\w.]*) import (\w+(?:, \w+)*)", text):
            names |= {f"{module}:{name}" for name in imported.split(", ")}
        for module, options in re.findall(r"^::: (\S+)\n((?: .*\n)*)", text, re.MULTILINE):
            listed = re.search(r"members: \[(.*?)\]", options)
            names |= {f"{module}:{name}" for name in (listed[1].split(", ") if listed else _defined_in(module))}
    return sorted(name for name in names if not name.startswith("goco_mpi.torch"))  # see tests/torch_modules


def _defined_in(module):
    body = ast.parse(inspect.getsource(importlib.import_module(module))).body
    return [node.name for node in body if isinstance(node, ast.FunctionDef | ast.ClassDef) and node.name[0] != "_"]


def members(name):
    """Return the parameters of ``module:name`` and of its public members; None for one that is no function."""
    module, _, attribute = name.partition(":")
    found = getattr(importlib.import_module(module), attribute, None) or pkgutil.resolve_name(f"{module}.{attribute}")
    if not inspect.isclass(found):
        return {name: _parameters(found)}
    own = {member for base in found.__mro__ if base.__module__.startswith("goco_mpi") for member in vars(base)}
    fields = {field.name for field in dataclasses.fields(found)} if dataclasses.is_dataclass(found) else set()
    inherited = {"score", "fit_transform", "get_params", "set_params"} & set(dir(found))
    public = sorted(member for member in own | fields | inherited if not re.fullmatch(r"_.*|set_\w+_request", member))
    return {name: _parameters(found.__init__)} | {f"{name}.{m}": _parameters(getattr(found, m, None)) for m in public}


def _parameters(function):
    """Return ``name=default`` for each parameter, with ``*`` before one that cannot be given by its position."""
    if not (inspect.isfunction(function) or inspect.ismethod(function)):
        return None
    return [
        "*" * (one.kind == one.KEYWORD_ONLY) + one.name + ("" if one.default is one.empty else _default(one.default))
        for one in inspect.signature(function).parameters.values()
        if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
    ]


def _default(value):
    return f"={value!r}" if isinstance(value, str | int | float | tuple | None) else "=..."


def accepts_old_calls(old, new):
    """Return whether the old parameters have their names, positions and defaults, and the new ones are optional."""
    if old is None or new is None:
        return old is None
    before, now = ({one.lstrip("*").partition("=")[0]: one.partition("=")[2] for one in side} for side in (old, new))
    ordered = [one.partition("=")[0] for one in old if not one.startswith("*")]
    return (
        [one.partition("=")[0] for one in new[: len(ordered)]] == ordered
        and all(name in now and default in ("", now[name]) for name, default in before.items())
        and all(default for name, default in now.items() if name not in before)
    )


def broken_names(released: dict[str, list[str] | None]) -> dict[str, object]:
    """Return the names of a release that are gone, and the present parameters of those that refuse old calls."""
    now = {}
    for name in released:
        if "." not in name.partition(":")[2]:
            now |= members(name)
    changed = {name: now[name] for name in released.keys() & now if not accepts_old_calls(released[name], now[name])}
    return dict.fromkeys(released.keys() - now, "gone") | changed


def flags():
    """Return each command, and each of its flags and positional arguments."""
    (commands,) = (action for action in parser()._actions if isinstance(action, argparse._SubParsersAction))
    found = {}
    for command, options in commands.choices.items():
        positional = [action for action in options._actions if not action.option_strings]
        for action in options._actions:
            for flag in action.option_strings or [f"argument {positional.index(action) + 1}"]:
                found[f"{command} {flag}"] = {
                    "required": action.required,
                    "nargs": action.nargs,
                    "default": action.default,
                    "values": list(action.choices or ()),
                }
    return found


def keys():
    """Return each key of the experiment file; those of ``[method]`` for each method."""
    return {
        f"{name} of {kind}" if name.startswith("method.") else name: {
            "default": _default(key.default)[1:],
            "values": list(names_in(key.type)),
        }
        for kind in method_kinds()
        for name, key in keys_of(method_class(kind).options).items()
    }


if __name__ == "__main__":
    names = {member: found for name in documented_names(Path()) for member, found in members(name).items()}
    parts = [
        f'"{part}": {{\n' + ",\n".join(f'  "{name}": {json.dumps(entry)}' for name, entry in entries.items()) + "\n}"
        for part, entries in {"names": names, "flags": flags(), "keys": keys()}.items()
    ]
    print("{" + ",\n".join(parts) + "}")
