"""`inspect.signature` evaluates annotations, so those of documented names must not need an import for type checkers."""

import inspect
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import goco_mpi

ROOT = Path(__file__).resolve().parents[2]


def documented_names() -> set[str]:
    """Return all that the package exports, the reference lists, or pages and examples import."""
    names = {f"goco_mpi.{name}" for name in goco_mpi.__all__}
    for file in [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.py")]:
        text = file.read_text()
        imported = re.findall(r"from (goco_mpi[\w.]*) import (\w+(?:, \w+)*)", text)
        for module, members in imported + re.findall(r"^::: (\S+)\n(?:.*members: \[(.*)\])?", text, re.MULTILINE):
            names |= {f"{module}.{member}" for member in members.split(", ")} if members else {module}
    return names


def functions_of(found: Any) -> Iterator[Any]:
    """Yield a function itself, or the public classes and functions of a module or class."""
    if inspect.ismodule(found):
        for name, member in vars(found).items():
            if getattr(member, "__module__", None) == found.__name__ and not name.startswith("_"):
                yield from functions_of(member)
    elif inspect.isclass(found):
        members = inspect.getmembers(found, lambda one: inspect.isfunction(one) or inspect.ismethod(one))
        yield from (member for name, member in members if not re.fullmatch(r"_[^_].*", name))
    elif callable(found):
        yield found


@pytest.mark.variants("all")
@pytest.mark.parametrize("of_torch", [False, True], ids=["numpy", "torch"])
def test_documented_names_have_signatures(of_torch: bool) -> None:
    if of_torch:
        pytest.importorskip("lightning")
    names = [name for name in documented_names() if name.startswith("goco_mpi.torch") == of_torch]
    functions = {one for name in names for one in functions_of(pkgutil.resolve_name(name))}
    undefined = {}
    for function in (one for one in functions if one.__module__.startswith("goco_mpi")):
        try:
            inspect.signature(function)
        except NameError as error:
            undefined[function.__qualname__] = error.name
    assert len(functions) > len(names) > 5
    assert undefined == {}
