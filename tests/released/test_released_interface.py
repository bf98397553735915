"""Programs, command lines and experiment files written for a release keep working. Additions are allowed."""

import json
from pathlib import Path

import public_interface
import pytest
from public_interface import accepts_old_calls

NEW_DEFAULTS = {"*time_limit_s=300.0": "*time_limit_s=None"}
"""The changelog has their upgrade steps."""


@pytest.fixture(params=["0.1.0", "3e35bb6", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def released(request):
    return json.loads(Path(__file__).with_name(f"interface-{request.param}.json").read_text())


def accepts_old_values(old, new):
    return not new["values"] or (bool(old["values"]) and set(old["values"]) <= set(new["values"]))


def test_only_compatible_signatures_are_accepted():
    old = ["x", "y=1", "*z=2"]
    assert accepts_old_calls(old, ["x=0", "y=1", "more=3", "z=2"])
    for new in (["y=1", "x", "*z=2"], ["x", "y=2", "*z=2"], ["x", "*y=1", "*z=2"], old[:2], [*old, "*more"], None):
        assert not accepts_old_calls(old, new)


def test_documented_names_keep_their_import_paths_and_signatures(released):
    names = {name: old and [NEW_DEFAULTS.get(one, one) for one in old] for name, old in released["names"].items()}
    assert public_interface.broken_names(names) == {}


@pytest.mark.parametrize("part", ["flags", "keys"])
def test_flags_and_keys_keep_their_defaults_and_values(released, part):
    now = getattr(public_interface, part)()
    assert sorted(released[part].keys() - now.keys()) == []
    for name, old in released[part].items():
        if name == "data.table_rules":  # a format version; test_table_rules.py checks what each one changes
            assert now[name]["default"] >= old["default"]
        else:
            assert now[name]["default"] == old["default"], name
        assert accepts_old_values(old, now[name]), name


def test_old_commands_need_no_further_arguments(released):
    for name, new in public_interface.flags().items():
        if old := released["flags"].get(name):
            assert old["required"] or not new["required"], name
            assert new["nargs"] == old["nargs"] or (old["nargs"] is None and new["nargs"] in ("?", "+", "*")), name
        elif f"{name.split()[0]} --help" in released["flags"]:
            assert not new["required"], name
