"""GOCO: gossip-based decentralized learning with gradient coding.

    gradient    g_i = (N/M) sum_{k held by i} a_ik grad f_k(x_i)
    local step  v_i = x_i - eta_t g_i  if finished in time, else v_i = x_i
    gossip      x_i <- v_i + sum_j w_ij (v_j - v_i)

``late_gradients`` decides what happens to a gradient that is late. A worker with a late gradient still gossips. With
``preconditioned`` the step is along P^-1 g_i (`goco_mpi.core.preconditioning`).

References
----------
Li & Skoglund, "Gradient coding in decentralized learning for evading stragglers", arXiv 2402.04193.
"""

from goco_mpi.core.methods.base import Descent
from goco_mpi.core.methods.options import GossipOptions, Rates, Weights


class GocoOptions(GossipOptions, frozen=True):
    """Gossip with gradient coding: the method of the paper."""

    weights: Weights = "coverage"
    """Encoding weights, which compensate for late gradients by the completion rates: by their mean (``mean_rate``), by
    the rank's own rate (``own_rate``), by those of all holders of a shard (``coverage``), or not at all (``equal``)."""
    rates: Rates | None = None
    """Source of the completion rates: the table [inject] (``stated``), or observation over all rounds (``counted``) or
    recent ones (``recent``), or only of whether a rank still sends messages (``live``). Default:
    ``stated`` if [inject] makes ranks late, else ``live`` with late_gradients = "reuse" and ``recent`` without."""


class Goco(Descent):
    """A step along the coded gradient, if it is in time, and then the average with the neighbours."""

    options = GocoOptions
