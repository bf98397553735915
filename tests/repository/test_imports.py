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


def imported(node, with_types):
    """Yield the modules that some code imports when it runs, and ``with_types`` those for type checkers too."""
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    elif isinstance(node, ast.ImportFrom):
        names = (f"{node.module}.{alias.name}" for alias in node.names)
        yield from (name if name in MODULES else node.module for name in names)
    elif isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING" and not with_types:
        return
    elif not isinstance(node, ast.expr):
        for child in ast.iter_child_nodes(node):
            yield from imported(child, with_types)


def import_graph(modules, with_types):
    return nx.DiGraph({name: list(imported(ast.parse(MODULES[name].read_text()), with_types)) for name in modules})


def circles_of(graph):
    return [names for names in nx.strongly_connected_components(graph) if len(names) > 1]


def test_mpi_has_no_circle_even_for_type_checkers():
    modules = [name for name in MODULES if name.startswith("goco_mpi.mpi.")]
    graph = import_graph(modules, with_types=True).subgraph(modules)
    assert circles_of(graph) == []
    parts = nx.relabel_nodes(graph, lambda name: name.split(".")[2])
    assert circles_of(parts) == []


def test_only_a_documented_import_path_makes_a_circle():
    circles = circles_of(import_graph(MODULES, with_types=False))
    # Both base and goco must have `Descent`, and goco needs own_momentum.
    assert circles == [{f"goco_mpi.core.methods.{name}" for name in ("base", "goco", "own_momentum")}]
