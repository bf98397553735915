"""The reference that the site makes, and the links of all pages."""

import importlib.util
import re
import sys
import tomllib
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest
from markdown_blocks import PAGES, ROOT

from goco_mpi.cli import main
from goco_mpi.config.keys import keys_of
from goco_mpi.config.reading import parse_config, put
from goco_mpi.core.methods import method_class, method_kinds


def load() -> ModuleType:
    spec = importlib.util.spec_from_file_location("hooks", ROOT / "docs" / "hooks.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules["hooks"] = module  # where dataclasses look
    spec.loader.exec_module(module)
    return module


hooks = load()


def test_every_key_has_a_description_and_a_unit() -> None:
    assert not [row.name for _, _, rows in hooks.sections() for row in rows if not row.meaning]
    seconds = [row for _, _, rows in hooks.sections() for row in rows if row.name.endswith("_s") and row.numeric]
    assert seconds
    assert {row.unit for row in seconds} == {"s", "bytes/s"}


def test_the_reference_has_all_keys_of_all_methods() -> None:
    listed = {row.name for _, _, rows in hooks.sections() for row in rows}
    assert listed == {key for kind in method_kinds() for key in keys_of(method_class(kind).options)}
    page = hooks.keys_page()
    assert all(f"| `{name}` |" in page for name in listed)
    assert all(f"\n### `{kind}`\n" in page for kind in method_kinds())


def test_a_shared_option_is_described_once():
    page = hooks.keys_page()
    assert page.count("| `method.batch_size` |") == 1
    sections = {part.partition("`")[0]: part for part in page.split("\n### `")[1:]}
    for kind in method_kinds():
        for option in set(method_class(kind).options.__struct_fields__) - {"kind"}:
            assert f"`{option}`" in sections[kind] or f"| `method.{option}` |" in sections[kind], (kind, option)


def test_the_help_of_run_names_a_current_list_of_keys() -> None:
    assert hooks.KEYS_PAGE in hooks.subcommands(main.parser())["run"].format_help().split()
    assert (ROOT / hooks.KEYS_PAGE).read_text() == hooks.keys_page(), "python docs/hooks.py  # writes it again"


def test_defaults_in_the_reference_are_those_of_the_config() -> None:
    for section, _, rows in hooks.sections():
        kind = section if section in method_kinds() else "goco"
        base = {"method": {"kind": kind}, "placement": {"kind": "cyclic"} if kind == "gradient_coding" else {}}
        if kind in ("goco", "qg_momentum"):
            base["method"]["age_grows"] = False  # which would replace the default of max_age
        for row in rows:
            if row.default and row.name not in ("method.kind", "placement.kind"):
                raw = {**base, "placement": dict(base["placement"]), "method": dict(base["method"])}
                put(raw, row.name, tomllib.loads(f"value = {row.default}")["value"], "")
                given, default = (parse_config(tables).with_keys({"decided": ()}) for tables in (raw, base))
                assert given == default, row.name


@pytest.mark.variants(1)
@pytest.mark.parametrize(
    ("section", "name", "type_", "default", "unit"),
    [
        ("goco", "method.gradient_deadline_s", "number", "", "s"),
        ("placement", "placement.replication", "whole number", "", "ranks"),
        ("inject", "inject.message_loss", "number or list", "0.0", "probability"),
        ("data", "data.standardize", "true or false", "false", ""),
        ("simulate", "simulate.bytes_per_s", "number", "1000000000.0", "bytes/s"),
        ("choco", "method.compression", "`quantize`, `top_k`, `random_k`", '"quantize"', ""),
    ],
)
def test_keys_have_type_default_and_unit(section: str, name: str, type_: str, default: str, unit: str) -> None:
    (row,) = (row for where, _, rows in hooks.sections() for row in rows if (where, row.name) == (section, name))
    assert (row.type, row.default, row.unit) == (type_, default, unit)


def test_folders_in_the_navigation_are_replaced_by_their_pages() -> None:
    config = SimpleNamespace(nav=[{"Start": ["index.md"]}, {"Methods": "methods/"}, {"More": [{"Decisions": "adr/"}]}])
    start, methods, more = hooks.on_config(config).nav
    assert start == {"Start": ["index.md"]}
    assert methods["Methods"][0] == "methods/README.md"
    assert methods["Methods"][1:] == [f"methods/{name}.md" for name in ("baselines", "goco", "goco_exact", "lbfgs")]
    assert "adr/0018-checkpoints.md" in more["More"][0]["Decisions"]


def test_every_method_has_a_page_or_a_section_of_the_baselines() -> None:
    folder = ROOT / "docs" / "methods"
    assert set(method_kinds()) <= {page.stem for page in folder.glob("*.md")} | anchors(folder / "baselines.md")


def test_every_command_is_in_the_reference_with_its_purpose() -> None:
    page = hooks.commands_page()
    commands = hooks.subcommands(main.parser())
    for name in commands:
        assert f"## `goco {name}`" in page
    assert page.count("```text") == 1 + len(commands)  # goco itself is the first


@pytest.mark.parametrize(
    ("markdown", "source", "place", "expected"),
    [
        ("[a](docs/plan.md#x)", "README.md", "index.md", "[a](plan.md#x)"),
        ("[a](../README.md)", "docs/plan.md", "plan.md", "[a](index.md)"),
        ("[a](../jobscripts/README.md)", "docs/clusters.md", "clusters.md", "[a](jobscripts.md)"),
        ("[a](../adr/1.md#y)", "docs/methods/goco.md", "methods/goco.md", "[a](../adr/1.md#y)"),
        ("[a](../goco_mpi/config/keys.md)", "docs/tutorial.md", "tutorial.md", "[a](reference/experiment-file.md)"),
        ("[a](../examples/x.py)", "docs/plan.md", "plan.md", "[a](examples/x.py)"),
        ("[a](#here) [b](https://x.org/y.md)", "README.md", "index.md", "[a](#here) [b](https://x.org/y.md)"),
        ("![a](docs/images/d.png)", "README.md", "index.md", "![a](images/d.png)"),
    ],
)
def test_links_lead_to_where_pages_are_on_the_site(markdown: str, source: str, place: str, expected: str) -> None:
    assert hooks.moved_links(markdown, source, place) == expected


@pytest.mark.parametrize("page", [*PAGES, "CHANGELOG.md"])
def test_links_lead_to_files_of_the_repository_too(page: str) -> None:
    text = re.sub(r"```.*?```", "", (ROOT / page).read_text(), flags=re.DOTALL)
    for target, anchor in re.findall(r"\]\(([^)#\s]*)(?:#([^)\s]*))?\)", text):
        if re.match(r"[a-z]+:", target):
            continue
        there = (ROOT / page).parent / target if target else ROOT / page
        assert there.exists(), target
        if anchor:
            assert anchor in anchors(there), f"{target}#{anchor}"


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings, as code hosts make them."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {
        re.sub(r"[^\w\- ]", "", re.sub(r"\]\(.*?\)", "", text)).strip().lower().replace(" ", "-") for text in headings
    }


def test_a_page_that_fetches_from_elsewhere_is_warned_of(caplog: pytest.LogCaptureFixture) -> None:
    page = SimpleNamespace(file=SimpleNamespace(src_uri="index.md"))
    hooks.on_post_page('<script src="assets/a.js"></script><a href="https://x.org">x</a>', page=page, config=None)
    assert not caplog.records
    for html in (
        '<script src="https://x.org/a.js"></script>',
        '<link rel="stylesheet" href="//x.org/a.css">',
        "<img alt='' src=https://x.org/a.png>",
    ):
        caplog.clear()
        hooks.on_post_page(html, page=page, config=None)
        assert "index.md fetches" in caplog.text
