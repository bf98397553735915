"""The base class of the families of methods, with the rules of an allreduce."""

import math
from dataclasses import replace as replace_fields
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.schema import NODE_KEYS, PlacementConfig, RunConfig, TopologyConfig, replace
from goco_mpi.core.codes import Code
from goco_mpi.core.methods import method_class
from goco_mpi.core.placement import Placement
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import InputError, ranks_text

ONE_COPY = PlacementConfig(kind="uncoded", replication=1)
SHARDS_PER_RANK = 2
"""Smallest number of shards for each rank by default."""
LASTING = ("slow", "delays")
"""Kinds of injected slowness that take time."""
SCALING = "data.standardize"
KEYS_OF_METHOD = ("method.preconditioned", "method.control_variates", "method.average", "method.tolerance")
CONVERGING_KEYS = (*KEYS_OF_METHOD, SCALING)
"""The keys that `goco_mpi.config.gossip_defaults` may fill in. Their own defaults are those of the plain method."""


class Family:
    """The rules for methods that step along gradients. As they stand, they are those of an allreduce.

    Attributes
    ----------
    data_defaults : dict
        Keys of ``[data]`` that have another default.
    converging_keys : tuple of str
        The keys that an experiment gets if it gives no learning rate.
    usual_topology : TopologyConfig
        The graph that a record may name, although the method takes none.
    keys_free_on_resume : tuple of str
        Keys of the placement that may change. The states of ranks belong to one placement.
    stores_one_row : bool
        Whether all ranks end with the parameters of one of them, which a record stores once.
    has_one_solver : bool
        Whether the state of one rank serves all ranks, however many they are.
    estimates_error : bool
        Whether each run gets an estimate of its remaining error after the rounds.
    judges_itself : bool
        Whether the reason for the end of the rounds says if the run has converged.
    tiles_tables : bool
        Whether the passes over a table may be taken from its compact rows.
    """

    data_defaults: ClassVar[dict[str, Any]] = {}
    converging_keys: tuple[str, ...] = CONVERGING_KEYS
    usual_topology = TopologyConfig()
    keys_free_on_resume: tuple[str, ...] = ()
    stores_one_row = False
    has_one_solver = False
    estimates_error = False
    judges_itself = False
    tiles_tables = False

    # --- keys and their defaults ---

    def uses(self, name: str, value: Any, kind: str) -> bool:
        """Return whether a method uses a key of ``[topology]`` or ``[placement]``."""
        method = method_class(kind)
        if name in NODE_KEYS:
            return method.coded and not method.exact
        return name.startswith("placement.") and (method.coded or value == "in_order")

    def follows_nodes(self, kind: str, placement_kind: str) -> bool:
        """Return whether the holders of the shards depend on the nodes, with this method and this placement."""
        return placement_kind == PlacementConfig().kind and self.uses("placement.nodes", (), kind)

    def needs_nodes(self, n_hosts: int, n_ranks: int) -> bool:
        """Return whether the placement depends on the hosts: only if there are several, and some ranks share one."""
        return 1 < n_hosts < n_ranks

    def with_graph_and_placement(self, config: RunConfig) -> RunConfig:
        """Return the experiment with the graph and the placement that are in effect."""
        if config.placement.kind == "uncoded" or not method_class(config.method.kind).coded:
            kind = "in_order" if config.placement.kind == "in_order" else ONE_COPY.kind
            return replace(config, placement=replace(ONE_COPY, kind=kind))
        return config

    def waits_for_gradients(self, config: RunConfig) -> bool:
        """Return whether no gradient is dropped."""
        return config.method.late_gradients == "wait"

    def chooses_copies(self, config: RunConfig, n_ranks: int) -> bool:
        """Return whether `goco_mpi.config.default_copies` decides on how many ranks each shard is."""
        return False

    def with_ranks(self, config: RunConfig, n_ranks: int) -> RunConfig:
        """Fill in the defaults that depend on the ranks: the number of shards, and of their replicas."""
        if config.data.shards is not None:
            return config
        return replace(config, data=replace(config.data, shards=max(config.data.n_shards, SHARDS_PER_RANK * n_ranks)))

    def needs_curvature(self, config: RunConfig) -> bool:
        """Return whether the learning rate follows from the curvature at the start. A preconditioner has its own."""
        return config.method.learning_rate is None and not (config.method.preconditioned or config.model.is_own)

    def finds_intercept(self, config: RunConfig) -> bool:
        """Return whether the method itself begins at the best intercept."""
        return config.method.preconditioned

    # --- refused keys ---

    def check_penalty(self, config: RunConfig) -> None:
        """Raise an `InputError` for a penalty that is not smooth."""
        if config.model.l1 or config.model.positive:
            given = f"model.l1 = {config.model.l1:g}" if config.model.l1 else "model.positive = true"
            raise InputError(
                f"{named(config)} needs a smooth penalty. Got {given}. Use method.kind = 'lbfgs', or only model.l2."
            )

    def check_path(self, config: RunConfig) -> None:
        """Raise an `InputError` if the method cannot go through a path of penalties."""
        raise InputError(
            f"path.penalty needs method.kind = 'lbfgs'. Got '{config.method.kind}'. Choose the penalty with 'lbfgs', "
            f"and then set model.{config.path.penalty}."
        )

    def check_faults(self, config: RunConfig) -> None:
        """Raise an `InputError` for injected faults, or a rule for lost shards, that the method cannot follow."""

    # --- ranks that [inject] makes late ---

    def injection(self, config: RunConfig, n_ranks: int) -> Injection:
        """Return ``[inject]`` with the ``work_s`` of a whole gradient."""
        if not (inject := config.inject).per_copy:
            return inject
        copies = config.placement.replication or min(2, n_ranks)
        return replace(inject, work_s=inject.work_s * copies, per_copy=False)

    def stragglers(self, config: RunConfig, n_ranks: int, code: Code | None) -> StragglerModel:
        """Return the model whose completion rates are those of a run with the deadlines of the experiment.

        A slow rank is only late if other ranks continue without it. A delay only costs a gradient if it passes the
        deadline, or if the others finish a round meanwhile.
        """
        is_pairwise = config.method.late_messages == "pairwise"
        model = StragglerModel(config.inject, n_ranks, config.seed, paired_links=is_pairwise)
        return replace_fields(model, injection=self.injection(config, n_ranks))

    def obstacle(
        self, config: RunConfig, holders: Placement, code: Code | None, frozen: list[int], round_: int
    ) -> str | None:
        """Return why the rounds cannot go on without some ranks, and a way out; None if they can."""
        if self._waits_for_all(config, code):
            return f"{named(config)} waits for every rank with these options. Use 'lbfgs', or 'goco' with deadlines."
        if not self._are_enough(~np.isin(np.arange(holders.n_workers), frozen), holders, code):
            return f"{named(config)} cannot go on without {ranks_text(frozen)}. Freeze fewer or other ranks."
        return None

    def _waits_for_all(self, config: RunConfig, code: Code | None) -> bool:
        return config.method.message_deadline_s == math.inf

    def _are_enough(self, awake: NDArray[np.bool_], holders: Placement, code: Code | None) -> bool:
        return bool(awake.any())


def named(config: RunConfig) -> str:
    """Return the method of an experiment as a message names it."""
    return f"method.kind = '{config.method.kind}'"
