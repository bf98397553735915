"""Another rank writes in place of a frozen one, which does no harm when it wakes."""

import contextlib
import errno
import itertools
import os
import sys
import threading
from pathlib import Path

import pytest

from goco_mpi.errors import InputError
from goco_mpi.record import atomic_files, claim
from goco_mpi.record.atomic_files import atomic_file
from goco_mpi.record.claim import Claim
from goco_mpi.record.own_files import DirectoryKind

FILES = ("run.json", "params.npy")
KIND = DirectoryKind("run directory", "--out", FILES[0], "|".join(FILES), lambda *_: FILES)
READ_ONLY = ("<", "_flush", "_is", "is_", "_temporar", "_unfinished", "unfinished", "_earlier", "_files_in")
READ_ONLY += ("companion", "refresh", "opens", "resolve")
"""Beginnings of the functions that change nothing. A freeze in them is like one before or after them."""


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    for name, seconds in {"POLL_S": 0.001, "ENDING_S": 0.003, "REPAIR_S": 0.001}.items():
        monkeypatch.setattr(claim, name, seconds)
    monkeypatch.setattr(os, "fsync", lambda _: None)


def job(out, size=2):
    """Return the claims of all ranks. The thread of rank 0 is frozen."""
    claims = [Claim(out, "--out") for _ in range(size)]
    claims[0]._renew = lambda *_: None
    ticket = claims[0].take()
    for rank, one in enumerate(claims):
        one.join(ticket, rank, size)
    return claims


def write(out, text, check=lambda: None):
    KIND.check(out, True)
    with KIND.writing(out) as directory:
        for name in reversed(FILES):
            (directory / name).write_text(text)
        check()


def write_files(out, text, check=lambda: None):
    out.mkdir(exist_ok=True)
    for name in FILES:
        with atomic_file(out / name) as file:
            file.write(text.encode())
            check()


def texts(out):
    return [(out / name).read_text() if (out / name).exists() else None for name in FILES]


def entries(folder):
    return {path.name for path in folder.rglob("*")} - {".checkpoints"}


def frozen_in_line(number, function, after_each_line):
    """Run a function up to a line of `atomic_files`. Return a function that wakes it, or None if it has ended."""
    lines, stands, wakes, has_ended = itertools.count(), threading.Event(), threading.Event(), []

    def trace(frame, event, _):
        if frame.f_code.co_filename != atomic_files.__file__ or frame.f_code.co_name.startswith(READ_ONLY):
            return None
        if wakes.is_set():
            after_each_line()
        elif event == "line" and next(lines) == number:
            stands.set()
            wakes.wait()
        return trace

    def work():
        sys.settrace(trace)
        try:
            with contextlib.suppress(OSError, InputError):
                function()
        finally:
            has_ended.append(True)
            stands.set()

    (thread := threading.Thread(target=work, daemon=True)).start()
    stands.wait()
    return None if has_ended else lambda: (wakes.set(), thread.join())


@pytest.mark.medium
@pytest.mark.variants(4)
@pytest.mark.parametrize("wakes", ["after the job", "before the release", "during the write"])
@pytest.mark.parametrize("kind", ["replaced", "volume", "new", "single files"])
def test_a_writer_frozen_in_any_line_does_no_harm(kind, wakes, tmp_path):
    writer = write_files if kind == "single files" else write

    def trial(line):
        out, seen = tmp_path / str(line) / "run", []
        (out / ".checkpoints" if kind == "volume" else out.parent).mkdir(parents=True)
        if kind != "new":
            writer(out, "old")
        first, second = job(out)
        wake = frozen_in_line(line, lambda: writer(out, "first", first.check), lambda: seen.append(texts(out)))
        if wakes != "after the job":
            second.exclude([0])
        writer(out, "second", wake if wake and wakes == "during the write" else second.check)
        if wake and wakes == "before the release":
            wake()
        second.close(is_root=True)
        assert entries(out.parent) == {"run", *FILES}
        if wake:
            wake()
        first.close(is_root=True)
        assert wakes == "during the write" or all(one == ["second"] * 2 for one in seen)  # it may be killed anywhere
        assert texts(out) == ["second"] * 2 and entries(out.parent) == {"run", *FILES}
        return wake

    assert len(list(itertools.takewhile(trial, itertools.count()))) > 20


def test_the_release_cancels_a_write_that_began_later(tmp_path):
    (first, second), late = job(out := tmp_path / "run"), contextlib.ExitStack()
    write(out, "first", lambda: (late.enter_context(KIND.writing(out)) / FILES[0]).touch())
    first.close()
    second.close()
    with pytest.raises(OSError, match="Another process"):
        late.close()
    assert texts(out) == ["first"] * 2 and entries(tmp_path) == {"run", *FILES}


def test_writers_without_a_claim_do_not_cancel_each_other(tmp_path):
    write(tmp_path / "store", "first", lambda: write(tmp_path / "store", "second"))
    assert texts(tmp_path / "store") == ["first"] * 2


@pytest.mark.parametrize(("size", "root"), [(2, 1), (4, 2), (9, 1)])
def test_a_claim_outlives_rank_zero_and_ends_with_the_job(size, root, tmp_path, monkeypatch):
    monkeypatch.setattr(claim, "PERIOD_S", 0.01)
    monkeypatch.setattr(claim, "REPAIR_S", 0.1)
    claims = job(tmp_path / "run", size)
    with monkeypatch.context() as patch, pytest.raises(InputError, match="in use"):
        patch.setattr(claim, "_this_process", lambda *_: claim.Owner("far", "node7", 1))
        Claim(tmp_path / "run", "--out").take()
    assert not any(one.is_lost() for one in claims)
    claims.pop(root).close(is_root=True)
    assert all(one.is_lost() for one in claims) and not entries(tmp_path)
    monkeypatch.delattr(claim.time, "sleep")
    with Claim(tmp_path / "run", "--out") as following:
        assert following.take()
        for one in claims:
            one.close(is_root=True)
        assert entries(tmp_path) == {"run.status", "claim"}


def test_only_the_excluded_ranks_lose_the_claim(tmp_path):
    claims = job(tmp_path / "run", 4)
    claims[1].exclude([0, 2])
    claims[0].exclude([1])
    assert [one.is_lost() for one in claims] == [True, False, True, False]
    assert b'"left_out"' in (tmp_path / "run.status" / "claim").read_bytes()  # the key that 0.4.0 reads and writes
    for one in claims:
        one.close()
    assert not entries(tmp_path)


@pytest.mark.parametrize("kind", ["directory", "volume", "single files"])
def test_a_rename_that_only_reports_an_error_counts(kind, tmp_path, monkeypatch):
    out, rename = tmp_path / "run", os.rename

    def repeated(source, target):
        rename(source, target)
        raise OSError(errno.ENOENT if kind == "directory" else errno.ESTALE, "the answer was lost")

    if kind == "volume":
        (out / ".checkpoints").mkdir(parents=True)
    for name in ("rename", "replace"):
        monkeypatch.setattr(Path, name, repeated)
    with Claim(out, "--out") as first, Claim(out, "--out") as second:
        assert first.take() and second.take(replaces_own=True)
        for text in ("old", "new"):
            (write_files if kind == "single files" else write)(out, text, second.check)
    assert texts(out) == ["new"] * 2 and entries(tmp_path) == {"run", *FILES}
