"""Train a module on all ranks without waiting for slow ones, in a training loop of the user's own."""

import contextlib
import functools
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import torch

from goco_mpi.errors import InputError, check_one_of
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.torch.best_model import BestModel
from goco_mpi.torch.equal_state import copy_from_root, say
from goco_mpi.torch.loop_hooks import untraced
from goco_mpi.torch.parallel_steps import ParallelSteps
from goco_mpi.torch.rank_threads import set_threads
from goco_mpi.torch.sampler import Sampler, SamplerProgress, compare_samplers, notice_of_hosts
from goco_mpi.torch.state_parts import StateParts
from goco_mpi.torch.training_state import TrainingState

if TYPE_CHECKING:
    from mpi4py import MPI

    from goco_mpi.torch.gossip_steps import GossipSteps

METHODS = MEAN, GOSSIP = "partial_mean", "goco"
_unfinished: list[DataParallel] = []


class DataParallel:
    """Takes the place of `torch.nn.parallel.DistributedDataParallel`, and does not wait for slow ranks. Collective.

    All ranks start with the parameters of rank 0, and have the same ones after `finish`. The ranks of a node share its
    cores: each uses as many threads as there are cores per rank.

    With a `Sampler`, a schedule that the loop steps after each batch advances by the samples of all ranks. So it ends
    with the last epoch, whatever the number of steps is.

    Parameters
    ----------
    module : torch.nn.Module
    optimizer : torch.optim.Optimizer
    *followers : object
        Other optimizers, schedules of learning rates, a `Sampler`, and anything else that changes during training and
        has ``state_dict``. None is ignored.
    method : {'partial_mean', 'goco'}
        ``partial_mean``: when ``backward()`` returns, the gradients are the mean over all ranks that are ready. All
        ranks have the same parameters after each step, and a late rank first receives the state of the others.
        ``goco``: each rank steps along its own gradient. At the end of ``optimizer.step()``, it averages its parameters
        with those of a few other ranks that are in time.
    wait : bool
        Let every step wait for all ranks, so that the loop may have collectives of its own. Not with ``goco``.
    bfloat16 : bool
        Send bfloat16 numbers, which are half as long as float32 ones.
    out : path, optional
        Directory for a record of the run, for ``goco report``. During the run ``goco watch`` can follow it.
    force : bool
        Whether to replace an earlier record in ``out``.
    comm : MPI.Intracomm, optional
        Default: all ranks of the job.

    Attributes
    ----------
    rank, size : int

    Raises
    ------
    InputError
        If the module has no trainable parameters, has a ``SyncBatchNorm`` or differs between ranks, if a follower
        has no ``state_dict``, or if the dataset of a `Sampler` differs between ranks.
    """

    def __init__(
        self,
        module: torch.nn.Module,
        optimizer: torch.optim.Optimizer,
        *followers: Any,
        method: str = "partial_mean",
        wait: bool = False,
        bfloat16: bool = False,
        out: str | Path | None = None,
        force: bool = False,
        comm: "MPI.Intracomm | None" = None,
    ) -> None:
        from goco_mpi.mpi.session import Session
        from goco_mpi.partial_means.driver import PartialMeans

        self._session = Session(comm)
        set_threads()
        self.rank, self.size = self._session.rank, self._session.size
        self._comm, self._is_root, self._is_over = comm, self._session.root, False
        followers = tuple(one for one in followers if one is not None)
        samplers = [one for one in followers if isinstance(one, Sampler)]
        self._names_new_leader = not any(isinstance(one, BestModel) for one in followers)

        siblings = [other for other in _unfinished if other._comm == comm and not other.finished]
        self._method = method
        self._hooks: list[Any] = []

        def prepare() -> None:
            _check(module, optimizer, followers)
            _check_method(method, wait, [other._method for other in siblings])
            if self.size > 1 and not (wait and torch.distributed.is_available() and torch.distributed.is_initialized()):
                self._hooks = _refuse_synchronized_layers(module)
            for sampler in samplers:
                sampler.attach(self.rank, self.size, self._session.hosts)

        self._session.on_all_ranks(prepare)
        for notice in compare_samplers(self._session, samplers):
            if self._is_root:
                say(notice)
        if not wait:
            self._session.warn_of_hosts(lambda hosts: notice_of_hosts(samplers, hosts))
        followers = tuple(SamplerProgress(one) if isinstance(one, Sampler) else one for one in followers)
        state = TrainingState(module, optimizer, followers)
        copy_from_root(self._session, state)
        self._steps: ParallelSteps | GossipSteps
        if method == GOSSIP:
            from goco_mpi.torch.gossip_steps import GossipSteps

            self._steps = GossipSteps(self._session, module, state, samplers, bfloat16=bfloat16, out=out, force=force)
        else:
            halves = bfloat16 or all(
                one.grad_dtype == torch.bfloat16 for one in module.parameters() if one.requires_grad
            )
            means = PartialMeans(self._session, StateParts(state), halves, out, force, has_replicas=bool(samplers))
            self._steps = ParallelSteps(self._session, module, state, samplers, means)
            self._steps.waits = wait
            for other in siblings:
                self._steps.share_loop(cast("ParallelSteps", other._steps))
        _unfinished.append(self)
        exit_hooks.at_end(_finish_all, is_first=True)

    @property
    def step(self) -> int:
        """Number of steps that the ranks have made together; with ``goco``, those of the rank that has made the most.

        If a schedule advances by the samples, so does this number. It may then stay the same in a step that lacks
        ranks. Between `finished` and `finish` it also counts the steps without an effect, so that a loop over it ends.
        """
        return self._steps.step

    @property
    def bytes_sent(self) -> int:
        """Number of bytes that this rank has sent."""
        return self._steps.bytes_sent

    @property
    def finished(self) -> bool:
        """Whether another rank has called `finish`. Steps then have no effect."""
        return self._steps.is_stopped

    @property
    def is_leader(self) -> bool:
        """Whether this rank is the one that should log, test or save now.

        The leader is the lowest rank that was on time in the last step, as a slow rank 0 misses most steps and ends of
        epochs. A step has no leader if that rank stops in the middle of it. After `finish`, the leader is the lowest
        rank that remains. A new leader lacks the variables of the last one; see `BestModel`.
        """
        if self._is_over:
            return self._is_root
        leads = self._steps.leader == self.rank and not self.finished
        if self._names_new_leader and self._steps.leader != 0:
            self._names_new_leader = False
            if leads:
                say(
                    f"rank {self.rank} is now the leader, as rank 0 was late. It lacks variables that only the leader "
                    "sets, such as a best score. To keep the best model, use goco_mpi.torch.BestModel."
                )
        return leads

    def no_sync(self) -> contextlib.AbstractContextManager[None]:
        """Add up gradients over several ``backward()`` without averaging them."""
        return self._steps.no_sync()

    def join(self) -> contextlib.AbstractContextManager[None]:
        """Use all batches of ranks that have different numbers of them. The steps inside wait for all ranks.

        A rank at the end of the block counts with a gradient of zero, until all ranks are there.

        Raises
        ------
        InputError
            If the loop has several `DataParallel` objects, or the method ``goco``.
        """
        return self._steps.join()

    @untraced
    def mean(self, value: float | torch.Tensor) -> torch.Tensor:
        """Average a number, such as the loss, over the ranks of the next step without waiting.

        Call it in every step, before ``backward()``. All ranks must pass their values in the same order.

        Returns
        -------
        Tensor
            A single number. It is NaN until the next ``backward()`` outside of `no_sync` writes the mean into it.
        """
        return self._steps.mean(value)

    def finish(self) -> None:
        """End the steps of all ranks, compare their whole state, and make it equal. Removes all hooks."""
        if self._is_over:
            return
        self._is_over = True
        _unfinished.remove(self)
        for hook in self._hooks:
            hook.remove()
        self._steps.finish()
        self._is_root = self._session.root  # rank 0 may have failed, or be frozen
        self._session.close()


def _finish_all() -> None:
    while _unfinished:
        _unfinished[0].finish()


def _refuse_synchronized_layers(module: torch.nn.Module) -> list[Any]:
    """Refuse a SyncBatchNorm that is not frozen by ``eval()``; return the hooks that watch the frozen ones."""
    hooks = []
    for name, layer in module.named_modules():
        if isinstance(layer, torch.nn.SyncBatchNorm):
            _require_frozen(name, layer)
            hooks.append(layer.register_forward_pre_hook(functools.partial(_require_frozen, name)))
    return hooks


def _require_frozen(name: str, layer: torch.nn.Module, inputs: object = None) -> None:
    if layer.training:
        raise InputError(
            f"module must have no SyncBatchNorm, as it would only see the batch of its own rank. Got one in "
            f"{name or 'the module itself'!r}. Use BatchNorm, GroupNorm or LayerNorm, and leave out "
            "convert_sync_batchnorm. Or freeze the layer with eval()."
        )


def _check(module: torch.nn.Module, optimizer: torch.optim.Optimizer, followers: Sequence[Any]) -> None:
    if not any(parameter.requires_grad for parameter in module.parameters()):
        raise InputError("module must have at least one trainable parameter. Got none.")
    if any(map(torch.nn.parameter.is_lazy, module.parameters())):
        raise InputError("module has lazy layers without a shape. Call it with one batch before DataParallel(...).")
    if not hasattr(optimizer, "param_groups"):
        raise InputError(f"optimizer must be one optimizer; pass others after it. Got {type(optimizer).__name__}.")
    for follower in followers:
        if not (hasattr(follower, "state_dict") and hasattr(follower, "load_state_dict")):
            raise InputError(
                "The arguments after the optimizer must have state_dict and load_state_dict, as schedules and "
                f"goco_mpi.torch.Sampler do. Got {type(follower).__name__}: leave it out."
            )


def _check_method(method: str, wait: bool, of_siblings: Sequence[str]) -> None:
    check_one_of("method", str(method), METHODS)
    if method == GOSSIP and wait:
        raise InputError(
            "wait=True does not go with method='goco', whose ranks step on their own. Leave out one of them."
        )
    if of_siblings and GOSSIP in (method, *of_siblings):
        raise InputError(
            "method='goco' needs a single DataParallel. Pass it a ModuleList and all optimizers, or call finish() of "
            "the earlier one first."
        )
