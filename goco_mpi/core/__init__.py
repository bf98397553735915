"""The mathematics of gossip: graphs, placements, codes and methods."""

import sys

from goco_mpi.core.moved_modules import MovedModules

sys.meta_path.append(MovedModules())
