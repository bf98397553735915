"""The memory that a job may use on a node, read from a copy of Linux's files."""

import os
from pathlib import Path

import pytest

from goco_mpi.record.memory import node_bytes

GIB = 1 << 30


def control_groups(root: Path, groups: str, limits: dict[str, str]) -> Path:
    for name, text in {"proc/self/cgroup": groups, **limits}.items():
        file = root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text + "\n")
    return root


def test_the_smallest_limit_around_a_process_counts(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "sysconf", {"SC_PHYS_PAGES": 64, "SC_PAGE_SIZE": GIB}.get)
    job = "sys/fs/cgroup/slurm/job_7"
    limits = {f"{job}/memory.max": str(8 * GIB), f"{job}/step_0/memory.max": "max"}
    assert node_bytes(control_groups(tmp_path, "0::/slurm/job_7/step_0", limits)) == 8 * GIB


@pytest.mark.parametrize(("controllers", "expected"), [("cpu,memory", 4), ("cpu", 64)])
def test_older_control_groups_limit_memory_in_a_folder(tmp_path, monkeypatch, controllers, expected):
    monkeypatch.setattr(os, "sysconf", {"SC_PHYS_PAGES": 64, "SC_PAGE_SIZE": GIB}.get)
    limits = {"sys/fs/cgroup/memory/job/memory.limit_in_bytes": str(4 * GIB)}
    assert node_bytes(control_groups(tmp_path, f"3:{controllers}:/job", limits)) == expected * GIB


def test_without_control_groups_the_whole_memory_counts(tmp_path):
    assert node_bytes(tmp_path) == os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
