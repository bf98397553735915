"""Run the code blocks of the documentation, a page from its top to its bottom, as its blocks build on each other.

``sh`` blocks go through bash, with the stand-ins of `standins` on the PATH: commands are run with smaller numbers of
ranks and rounds, and by ``make test-large`` nearly as they stand. A block with a title (*in a clone*, *installing*,
*on a cluster*, *with PyTorch*) needs what is not here; the title is there for readers, and the test insists on it.
``toml`` blocks are experiments or sweeps. Blocks with a file name in their first line are written there. The other
``python`` blocks of a page are run one after the other in one process, on several ranks.

A ``text`` block with the title *output* has the output of the block before it. `outputs` writes these blocks, and the
test compares them with the present output, without its numbers.
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import h5py
import numpy as np
import pytest
from markdown_blocks import PAGES, ROOT, Block, blocks, indented, inline_code
from standins import ALWAYS, LARGEST, TITLES, fewer_rounds

from goco_mpi.cli import main
from goco_mpi.cli.completion import key_names
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import InputError
from goco_mpi.simulate.sweeps.sweep_file import read_sweep

LIMIT_S = 900
EXPERIMENT = """\
rounds = 40
[data]
source = "synthetic"
shards = 8
[data.synthetic]
n_samples = 160
n_features = 4
[model]
kind = "least_squares"
[method]
kind = "goco"
rates = "stated"
learning_rate_scale = 0.5
[record]
every = 5
"""
SWEEP = """\
ranks = 4
base = "experiment.toml"
[grid]
seed = [0, 1]
"""
TABLE = [(i % 7, i % 5 + 2 * (i % 2), ("no", "yes")[i % 2]) for i in range(200)]
FILES = {
    "train.csv": "age,size,answer\n" + "".join(f"{age},{size},{answer}\n" for age, size, answer in TABLE),
    "customers.csv": "age,size,left\n" + "".join(f"{age},{size},{answer}\n" for age, size, answer in TABLE),
    "held_out.csv": "age,size,answer\n" + "".join(f"{age},{size},{answer}\n" for age, size, answer in TABLE[::7]),
    "new.csv": "size,age\n" + "".join(f"{size},{age}\n" for age, size, _ in TABLE[:5]),
    "experiment.toml": EXPERIMENT,
    "sweep.toml": SWEEP,
    "site.sh": "true\n",
    "goco.tar": "\0" * 10240,  # an archive without files
}
"""What pages take for granted: data and an experiment of the reader's own, and files of a site."""
RECORDED = {
    "docs/first-job.md": "goco init customers.csv >job.toml; mpiexec -n 4 goco run job.toml --out runs/cluster --quiet",
}
"""Pages that begin with a run that is there already."""
MOST_LINES = 32
"""Longer outputs are shortened."""
SUFFIXES = (".npy", ".npz", ".toml")
"""What makes a name that looks like a key one of a file."""
WITH_BLOCKS = [page for page in PAGES if any(block.language for block in blocks(page))]


def shortened(output: str) -> str:
    """Return an output without the middle of its lines, if there are many."""
    lines = [line.rstrip() for line in output.splitlines()]
    if len(lines) > MOST_LINES:
        lines[MOST_LINES - 4 : -3] = ["..."]
    return "".join(f"{line}\n" for line in lines)


def form(output: str) -> list[str]:
    """Return the lines of an output without numbers, frames and instruction sets, which differ from run to run."""
    output = re.sub(r"compiled \(.*\)", "compiled", output)
    output = re.sub(r"(?m)^(.*\. )?Slow[a-z ]*: .* on .*\n?", "", output)  # a busy machine has slow ranks
    lines = [re.sub(r"\d+(\.\d+)?(e[+-]?\d+)?", "0", line) for line in output.splitlines()]
    progress = "round 0 of 0, 0 rounds/s", "round 0: 0 of 0 fits"  # they appear every ten seconds
    return [" ".join(line.split()) for line in lines if re.search(r"\w", line) and line not in progress]


class Reader:
    """Somebody who does what a page says, in a directory."""

    def __init__(self, directory: Path, launcher: str) -> None:
        self.directory = directory
        self.used = directory / ".used"
        self.environment = {
            **os.environ,
            "OMP_NUM_THREADS": "1",
            "GOCO_DOCS_MPIEXEC": launcher,
            "GOCO_DOCS_USED": str(self.used),
            "SCRATCH": str(directory / "scratch"),
            "COLUMNS": "120",
        }
        for name, text in FILES.items():
            (directory / name).write_text(text)
        rows = "\n".join(f"{(-1) ** i} 1:{i % 7 / 7} 2:{(-1) ** i * 0.5 + i % 3}" for i in range(200))
        (directory / "train.svm").write_text(rows + "\n")
        with h5py.File(directory / "big.h5", "w") as big:
            targets = np.arange(200) % 3 * 1.0
            big["features"] = targets[:, None] + np.random.default_rng(0).standard_normal((200, 2))
            big["targets"] = targets
        (directory / "scratch").mkdir()
        for name in ("jobscripts", "examples"):
            shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("runs", "__pycache__"))
        shutil.copy(ROOT / "jobscripts/own_program.sh", directory)
        for title, commands in TITLES.items():
            place = self._commands(title)
            place.mkdir(parents=True)
            for command in {name for names in TITLES.values() for name in names} | set(ALWAYS):
                there = command in {**ALWAYS, **commands}
                standin = f'exec {sys.executable} {ROOT}/tests/docs/standins.py "{title}" {command} "$@"'
                path = place / command
                path.write_text(f"#!/bin/sh\n{standin if there else f'echo {command}: needs a title >&2; exit 1'}\n")
                path.chmod(0o755)

    def _commands(self, title: str) -> Path:
        return self.directory / ".commands" / (title.replace(" ", "_") or "equal")

    def sh(self, text: str, title: str = "") -> str:
        """Run commands, with what blocks of that title have, and return their output."""
        self.used.write_text("")
        path = f"{self._commands(title)}:/usr/bin:/bin"
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", text],
            cwd=self.directory,
            env={**self.environment, "PATH": path},
            stdin=subprocess.DEVNULL,  # a launcher in the background that reads a terminal is stopped
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=LIMIT_S,
        )
        assert done.returncode == 0, f"{text}\n{done.stdout}"
        if title:
            assert self.used.read_text(), f"nothing in this block needs its title {title!r}"
        return done.stdout

    def python(self, text: str, ranks: int = LARGEST) -> str:
        """Run a program, on several ranks if it is for that, and return its output."""
        (self.directory / "program.py").write_text(text)
        launch = [*self.environment["GOCO_DOCS_MPIEXEC"].split(), "-n", str(ranks)] if "goco_mpi" in text else []
        done = subprocess.run(
            [*launch, sys.executable, "-W", "error", "-m", "mpi4py", "program.py"],
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def toml(self, text: str) -> None:
        """Keep a file that the block names, and read it as what it is; what has no name is part of an experiment."""
        named = re.match(r"# (\S+\.toml)\n", text)
        if named:
            (self.directory / named[1]).write_text(fewer_rounds(text))
        tables = tomllib.loads(text)
        if {"base", "variant", "grid"} & set(tables):
            assert named
            refused = [one.config_error for one in read_sweep(self.directory / named[1]).members if one.config_error]
            assert not refused
        else:
            parse_config(tables)


def is_repeated(block: Block, found: list[Block]) -> bool:
    """Return whether the next code of a page continues the program of a block, and so runs it anyway."""
    later = [other for other in found if other.line > block.line and other.language != "toml"]
    if not later or any(other.is_output for other in later[:2]):  # outputs come from one rank
        return False
    return later[0].language == "python" and not later[0].title and not later[0].text.startswith("#")


def follow(page: str, reader: Reader) -> Iterator[tuple[Block, str]]:
    """Run the blocks of a page in order, and yield each output block with the present output."""
    if page in RECORDED:
        reader.sh(RECORDED[page])
    program = printed = earlier = ""
    found = blocks(page)
    for block, following in zip(found, [*found[1:], None], strict=True):
        where = f"{page}:{block.line}"
        if block.is_output:
            yield block, shortened(printed)
            continue
        assert block.title in TITLES, f"{where}: {block.title!r} is none of {list(TITLES)}"
        match block.language:
            case "sh":
                printed = reader.sh(block.text, block.title)
            case "toml":
                reader.toml(block.text)
            case "python" if named := re.match(r"# (\S+\.py)\n", block.text):
                compile(block.text, where, "exec")
                (reader.directory / named[1]).write_text(block.text)
            case "python" if block.title == "with PyTorch" and find_spec("torch") is None:
                compile(block.text, where, "exec")  # make test-torch runs it
            case "python" if following and following.is_output:
                program += block.text
                output = reader.python(program, ranks=1)
                earlier, printed = output, output.removeprefix(earlier)
            case "python":
                program += block.text
                if not is_repeated(block, found):
                    reader.python(program)
            case _:
                assert block.language in ("", "text"), f"{where}: nobody tests blocks of {block.language!r}"


@pytest.mark.medium
@pytest.mark.parametrize("page", WITH_BLOCKS)
def test_what_a_page_tells_its_readers_to_do_works(page: str, mpiexec: list[str], tmp_path: Path) -> None:
    for block, printed in follow(page, Reader(tmp_path, " ".join(mpiexec))):
        assert form(block.text) == form(printed), f"python tests/docs/outputs.py {page}  # renews {page}:{block.line}"


@pytest.mark.parametrize("page", PAGES)
def test_no_command_hides_where_it_is_not_tested(page: str) -> None:
    text = "\n".join([*indented(page), *(block.text for block in blocks(page) if block.language in ("", "text"))])
    assert not re.search(r"^\s*(\$ )?(goco|make|mpiexec|sbatch|pip|python) [a-z-]", text, re.MULTILINE)


@cache
def known_options() -> dict[str, set[str]]:
    """Return the options of every command of goco."""
    (commands,) = (action.choices for action in main.parser()._actions if isinstance(action.choices, dict))
    return {name: set(parser._option_string_actions) for name, parser in commands.items()}


@pytest.mark.parametrize("page", [*PAGES, "CHANGELOG.md"])
def test_page_names_only_existing_commands_options_and_keys(page: str) -> None:
    options, keys = known_options(), set(key_names())
    if page == "CHANGELOG.md":  # it has the upgrade steps for removed keys
        keys |= {"data.table_rules", "data.loose_forms", "model.searched_l2", "path.rules"}
    unknown = []
    for code in inline_code(page):
        words = code.split()
        if words[0] == "goco" and len(words) > 1 and re.fullmatch("[a-z-]+", words[1]):
            known = options.get(words[1])
            if known is None or not {word.partition("=")[0] for word in words if word.startswith("--")} <= known:
                unknown.append(code)
        for section, key in re.findall(r"^([a-z]+)\.([a-z_0-9]+)\b(?!\.)", code):
            name = f"{section}.{key}"
            if section in RunConfig.__struct_fields__ and name not in keys and f".{key}" not in SUFFIXES:
                unknown.append(code)
    assert not unknown


def test_form_of_an_output_has_no_numbers_and_frames() -> None:
    table = "┏━━━━━┓\n┃ run ┃\n┡━━━━━┩\n│ a   │ 4.9e-12 %\n"
    assert form(table) == form("┏━━━┓\n┃ run  ┃\n│ a │   31 %") == ["┃ run ┃", "│ a │ 0 %"]
    assert form("loss 0.5 in 3 s") != form("loss 0.5 after 3 s")


def test_long_outputs_are_shortened_in_the_middle() -> None:
    lines = shortened("".join(f"{i}\n" for i in range(100))).splitlines()
    assert len(lines) == MOST_LINES
    assert lines[0] == "0"
    assert lines[-4:] == ["...", "97", "98", "99"]


def test_a_block_that_needs_a_scheduler_says_so(tmp_path: Path) -> None:
    reader = Reader(tmp_path, "mpiexec")
    script = "printf '#!/bin/bash\\ntrue\\n' > job.sh; sbatch job.sh"
    reader.sh(script, "on a cluster")
    with pytest.raises(AssertionError, match="sbatch: needs a title"):
        reader.sh(script)
    with pytest.raises(AssertionError, match="nothing in this block needs"):
        reader.sh("true", "on a cluster")


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize(
    ("text", "title"),
    [
        ("goco report nothing", ""),
        ("goco simulate experiment.toml --worker 3 --out a --frobnicate", ""),
        ("make frobnicate", "in a clone"),
        ("pip install '.[frobnicate]'", "installing"),
        ("goco run experiment.toml --set method.frobnicate=1", "on a cluster"),
        ("sbatch site.sh", "on a cluster"),
        ("goco info | false | true", ""),
    ],
)
def test_a_command_that_does_not_work_is_found(text: str, title: str, tmp_path: Path) -> None:
    with pytest.raises(AssertionError):
        Reader(tmp_path, "mpiexec").sh(text, title)


def test_an_experiment_that_is_none_is_found(tmp_path: Path) -> None:
    with pytest.raises(InputError):
        Reader(tmp_path, "mpiexec").toml("[data]\nfrobnicate = 1\n")


def test_blocks_have_language_title_and_line(tmp_path: Path) -> None:
    (tmp_path / "page.md").write_text('# Title\n\n```sh title="in a clone"\nmake\n```\n')
    assert blocks(str(tmp_path / "page.md")) == [Block(line=3, language="sh", title="in a clone", text="make\n")]
