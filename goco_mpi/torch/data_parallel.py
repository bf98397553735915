"""Average the gradients of a module over the ranks that are ready, in a training loop of the user's own."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from numpy.typing import NDArray

from goco_mpi.errors import InputError
from goco_mpi.torch.common_settings import CommonSettings
from goco_mpi.torch.gradient_copies import GradientCopies
from goco_mpi.torch.logged_means import N_NUMBERS, LoggedMeans
from goco_mpi.torch.running_statistics import RunningStatistics
from goco_mpi.torch.sampler import Sampler
from goco_mpi.torch.training_state import TrainingState

if TYPE_CHECKING:
    from mpi4py import MPI


class DataParallel:
    """Takes the place of `torch.nn.parallel.DistributedDataParallel`, and does not wait for slow ranks. Collective.

    When ``backward()`` returns, the gradients of the module are the mean over all ranks that are ready. All ranks start
    with the parameters of rank 0, and have the same ones after each step. A late rank first receives the state of the
    others. The ranks of a node share its cores: each uses as many threads as there are cores per rank.

    Parameters
    ----------
    module : torch.nn.Module
    optimizer : torch.optim.Optimizer
    *followers : object
        Schedules of learning rates, a `Sampler`, and anything else that changes in each step and has ``state_dict``.
    bfloat16 : bool
        Send gradients as bfloat16 numbers, which are half as long as float32 ones. Modules in bfloat16 always do.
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
        If the module has no trainable parameters.
    """

    def __init__(
        self,
        module: torch.nn.Module,
        optimizer: torch.optim.Optimizer,
        *followers: Any,
        bfloat16: bool = False,
        out: str | Path | None = None,
        force: bool = False,
        comm: MPI.Intracomm | None = None,
    ) -> None:
        from goco_mpi.mpi import job_end
        from goco_mpi.mpi.mean.partial_means import PartialMeans
        from goco_mpi.mpi.session import THREADS, Session

        self._session = Session(comm)
        torch.set_num_threads(min(torch.get_num_threads(), THREADS))  # PyTorch may have been imported first
        self.rank, self.size = self._session.rank, self._session.size
        self._module, self._is_root = module, self._session.root
        trained = [parameter for parameter in module.parameters() if parameter.requires_grad]
        if not trained:
            raise self._session.agreed(InputError("module must have at least one trainable parameter. Got none."))
        self._samplers = [follower for follower in followers if isinstance(follower, Sampler)]
        self._session.on_all_ranks(self._attach_samplers)
        self._copy_from_root()
        halves = bfloat16 or all(parameter.dtype == torch.bfloat16 for parameter in trained)
        self._state = TrainingState(module, optimizer, followers)
        self._final: NDArray[Any] | None = None
        self._means = PartialMeans(self._session, self._state, halves, out, force)
        self._settings = CommonSettings(optimizer)
        self._statistics, self._logged = RunningStatistics(module), LoggedMeans()
        ends = np.cumsum([N_NUMBERS, self.size * len(self._samplers), len(self._settings)])
        self._copies = GradientCopies(trained, n_more=int(ends[-1]))
        self._gradient = self._copies.vector.numpy()
        # These numbers follow the gradients, and are averaged with them.
        self._values, counts, self._common = np.split(self._gradient[-ends[-1] :], ends[:-1])
        self._counts = counts.reshape(-1, self.size)
        self._averages, self._pass, self._is_over = True, -1, False
        job_end.at_end(self.finish)
        for parameter in trained:
            parameter.register_post_accumulate_grad_hook(self._gradient_is_finished)

    @property
    def step(self) -> int:
        """Number of steps that the ranks have made together."""
        return self._means.step

    @property
    def bytes_sent(self) -> int:
        """Number of bytes that this rank has sent."""
        return self._means.bytes_sent

    @property
    def finished(self) -> bool:
        """Whether another rank has called `finish`. Steps then have no effect."""
        return self._means.finished

    @property
    def is_leader(self) -> bool:
        """Whether this rank is the one that should log, test or save now.

        The leader is the lowest rank that was on time in the last step, as a slow rank 0 misses most steps and ends of
        epochs. A step has no leader if that rank stops in the middle of it. After `finish`, the leader is the lowest
        rank of the job.
        """
        if self._is_over:
            return self._is_root
        return self._means.leader == self.rank and not self.finished

    @contextlib.contextmanager
    def no_sync(self) -> Iterator[None]:
        """Add up gradients over several ``backward()`` without averaging them."""
        self._averages = False
        try:
            yield
        finally:
            self._averages = True

    def mean(self, value: float | torch.Tensor) -> torch.Tensor:
        """Average a number, such as the loss, over the ranks of the next step without waiting.

        Call it in every step, before ``backward()``. All ranks must pass their values in the same order.

        Returns
        -------
        Tensor
            A single number. It is NaN until the next ``backward()`` outside of `no_sync` writes the mean into it.
        """
        return self._logged.add(value)

    def finish(self) -> None:
        """Wait for all ranks, and give them the same parameters and buffers, such as the statistics of BatchNorm."""
        if self._is_over:
            return
        self._is_over = True
        self._means.finish()
        if self._final is not None:
            self._state[0 : len(self._final)] = self._final
        self._statistics.average(self.step, self._means.final_mean)
        self._is_root = self._session.root  # rank 0 may have failed
        self._session.close()

    def _gradient_is_finished(self, parameter: torch.Tensor) -> None:
        """Send what is finished while the backward pass goes on; average when it has ended."""
        if not self._averages:
            return
        if (number := torch._C._current_graph_task_id()) != self._pass:  # the last pass may have ended with an error
            self._pass = number
            self._copies.forget()
            torch.autograd.Variable._execution_engine.queue_callback(self._average)
        self._copies.add(parameter)
        self._means.begin(self._gradient, self._copies.n_ready())

    def _average(self) -> None:
        """Replace the gradients by their mean, or by 0 if the others have finished."""
        self._copies.add_rest()
        while not self._copies.is_complete:  # a GPU still computes or copies
            self._means.begin(self._gradient, self._copies.n_ready())
        self._common[:] = self._settings.numbers()
        self._logged.write(self._values)
        for sampler, count in zip(self._samplers, self._counts, strict=True):
            count[:] = sampler.take_pending()
        if self._final is None and self._means.average(self._gradient):
            self._copies.write_back()
            self._settings.set_common(self._common)
            self._logged.read(self._values)
            self._statistics.count(self.step)
            for sampler, count in zip(self._samplers, self._counts, strict=True):
                sampler.seen += np.round(count.astype(np.float64) * self._means.n_gradients)
            return
        self._copies.forget()
        self._logged.read(np.zeros(N_NUMBERS))
        if self._final is None:
            self._final = self._state[0 : len(self._state)]  # `finish` returns to it, whatever the loop still does
        for parameter in self._module.parameters():
            if parameter.grad is not None:
                parameter.grad.zero_()
        for sampler in self._samplers:
            sampler.end()

    def _attach_samplers(self) -> None:
        for sampler in self._samplers:
            sampler.attach(self.rank, self.size)

    def _copy_from_root(self) -> None:
        """Give all ranks the parameters and buffers of rank 0."""
        with torch.no_grad():
            for tensor in (*self._module.parameters(), *self._module.buffers()):
                tensor.copy_(self._session.from_root(tensor.detach().cpu))
