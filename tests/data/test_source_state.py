"""A late rank notices that the files of a fit have changed."""

import numpy as np

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.source_state import SourceState


def test_new_targets_of_the_same_size_are_a_change(tmp_path):
    x, y = tmp_path / "x.npy", tmp_path / "y.npy"
    np.save(x, np.eye(3))
    np.save(y, np.zeros(3))
    state, written_s = SourceState(DataConfig(source=str(x), target=str(y))), y.stat().st_ctime
    assert not state.has_changed()
    while y.stat().st_ctime == written_s:
        np.save(y, np.ones(3))
    assert state.has_changed()
    state._looked_s += 3600  # as if each node had got its copy long before
    assert not state.has_changed()
