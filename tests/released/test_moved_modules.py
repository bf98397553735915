"""Pickles and programs of releases name modules that are now in other folders."""

import importlib
import pickle

import pytest

from goco_mpi.compute.kernel_check import load
from goco_mpi.linear import objectives
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.problem import Problem
from goco_mpi.pieces.rank_groups import RankGroups
from goco_mpi.pieces.terms import SparseTerm

RELEASED = {
    "objectives.base": objectives.Objective,
    "objectives.curvature": objectives.curvature,
    "objectives.kernel_check": load,
    "objectives.penalties": objectives.Penalty,
    "objectives.weighted_rows": objectives.WeightedRows,
    "preparation": Preparation,
    "problem": Problem,
    "standby.rank_groups": RankGroups,
    "standby.terms": SparseTerm,
}


def test_pickles_find_the_same_objects_by_their_released_names():
    for module, present in RELEASED.items():
        assert pickle.loads(f"cgoco_mpi.core.{module}\n{present.__name__}\n.".encode()) is present
    assert objectives.curvature is RELEASED["objectives.curvature"]  # and not its module


def test_an_unknown_module_of_a_moved_folder_is_missing():
    with pytest.raises(ModuleNotFoundError, match=r"goco_mpi\.core\.solvers\.unknown"):
        importlib.import_module("goco_mpi.core.solvers.unknown")
