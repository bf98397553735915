"""The JSON schema of the experiment file, with which editors complete and check its keys."""

import ast
import inspect
import textwrap
from typing import Any, get_type_hints

import msgspec

from goco_mpi.config.default_method import EXACT, GOSSIP
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig, MethodOptions, RunConfig
from goco_mpi.core.methods import method_class, method_kinds
from goco_mpi.core.table import Table


def json_schema() -> dict[str, Any]:
    """Return the schema.

    Examples
    --------
    >>> json_schema()["properties"]["rounds"]["default"]
    200
    """
    options = {kind: method_class(kind).options for kind in method_kinds()}
    (whole, *methods), definitions = msgspec.json.schema_components(
        [RunConfig, *options.values()], ref_template="#/$defs/{name}"
    )
    tables: set[type[Table]] = {RunConfig, *_tables(RunConfig), *options.values()}
    for table in tables:
        meanings = field_meanings(table)
        for name, key in definitions[table.__name__]["properties"].items():
            if name in meanings:  # a table has its own description
                key["description"] = meanings[name]
    del definitions[DataConfig.__name__]["properties"]["reader_options"], definitions[ReaderOption.__name__]
    variants = []
    for kind, method in zip(options, methods, strict=True):
        variant = definitions[method["$ref"].rpartition("/")[2]]
        keys = {**variant["properties"], "kind": {"const": kind}}
        required = [] if kind in (EXACT, GOSSIP) else ["kind"]  # which are chosen if none is named
        variants.append({**variant, "title": kind, "properties": keys, "required": required})
    own = {"title": "module:CLASS", "properties": {"kind": {"pattern": ".:."}}, "required": ["kind"]}
    definitions[MethodOptions.__name__] = {"anyOf": [*variants, own]}
    root = definitions.pop(whole["$ref"].rpartition("/")[2])
    del root["properties"]["data"]["default"]["reader_options"]
    root["properties"]["method"] = {"$ref": f"#/$defs/{MethodOptions.__name__}"}
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", **root, "$defs": definitions}


def _tables(table: type[Table]) -> set[type[Table]]:
    inner = {kind for kind in get_type_hints(table).values() if isinstance(kind, type) and issubclass(kind, Table)}
    return inner.union(*map(_tables, inner))


def field_meanings(table: type) -> dict[str, str]:
    """Return the texts that follow the fields of a table and of its base classes, on one line each."""
    texts: dict[str, str] = {}
    for part in reversed([kind for kind in table.__mro__ if issubclass(kind, Table)]):
        body = ast.parse(textwrap.dedent(inspect.getsource(part))).body[0]
        assert isinstance(body, ast.ClassDef)
        for field, text in zip(body.body, body.body[1:], strict=False):
            if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr) and isinstance(text.value, ast.Constant):
                assert isinstance(field.target, ast.Name)
                texts[field.target.id] = " ".join(str(text.value.value).split())
    return texts
