"""The modules of the package import each other in no circle, not even inside functions."""

import ast
from pathlib import Path

import networkx as nx

import goco_mpi

ROOT = Path(goco_mpi.__file__).parents[1]
MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in ROOT.glob("goco_mpi/**/*.py")
}


def imported(node):
    """Yield the modules that some code imports when it runs."""
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    elif isinstance(node, ast.ImportFrom):
        names = (f"{node.module}.{alias.name}" for alias in node.names)
        yield from (name if name in MODULES else node.module for name in names)
    elif not (isinstance(node, ast.expr) or (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING")):
        for child in ast.iter_child_nodes(node):
            yield from imported(child)


def test_only_a_documented_import_path_makes_a_circle():
    graph = nx.DiGraph({name: list(imported(ast.parse(path.read_text()))) for name, path in MODULES.items()})
    circles = [names for names in nx.strongly_connected_components(graph) if len(names) > 1]
    assert circles == [{"goco_mpi.core.methods.base", "goco_mpi.core.methods.goco"}]  # both must have `Descent`
