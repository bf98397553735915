"""Draw the samples of each rank, so that all samples are seen equally often although ranks have different speeds."""

import copy
from collections.abc import Hashable, Iterator, Sequence, Sized
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from numpy.typing import NDArray

from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError, check_one_of, check_range
from goco_mpi.mpi.process import launcher
from goco_mpi.pieces.rank_hosts import hosts_notice
from goco_mpi.torch.dataset_check import DatasetCheck, are_alike
from goco_mpi.torch.epoch_progress import EpochProgress, PassBatches, ProgressReport
from goco_mpi.torch.loader_queue import LoaderQueue
from goco_mpi.torch.sample_division import Place, SampleDivision, ring_of
from goco_mpi.torch.schedule_pace import LoopPlace
from goco_mpi.torch.shard_order import ShardOrder

if TYPE_CHECKING:
    from mpi4py import MPI

    from goco_mpi.mpi.session import Session

SamplerReport = tuple[list[float] | NDArray[np.float64], list[Place]]
"""The samples of each shard that a rank has drawn for a step, and its places in its shards."""

MAX_EXTENSION = 0.5
"""Part of the dataset by which an epoch may be longer, to complete shards that an earlier run has left uneven."""
MIN_EVEN_USE = 0.8
"""The shards are used evenly if each has had at least this part of the average number of passes."""


@dataclass
class _Pass:
    """One iteration over a `Sampler`. It is an epoch once a ``backward()`` has used its samples."""

    epoch: int
    pending_before: NDArray[np.float64]
    orders_before: dict[int, ShardOrder]
    outer: _Pass | None  # the pass that drew before this one began
    n_ahead: int = 0  # samples drawn since the last step
    is_used: bool = False
    is_open: bool = True
    is_complete: bool = False
    queue: LoaderQueue = field(default_factory=LoaderQueue)
    batches: PassBatches = field(default_factory=PassBatches)


class Sampler(torch.utils.data.Sampler[int]):  # type: ignore[misc]  # torch may have no types here
    """Takes the place of `torch.utils.data.DistributedSampler` beside `DataParallel`.

    The samples are divided into as many shards as there are ranks. Each rank draws from a few of them, always from the
    one that all ranks together have seen least. An epoch ends on all ranks when as many samples have counted as there
    are. A pass without ``backward()`` has ``len(sampler)`` samples, and does not count. Without `DataParallel`, and
    after its ``finish``, each pass has the shard of this rank.

    Parameters
    ----------
    dataset : sized
    replicas : int
        Number of ranks that draw from each shard, and need its samples. With two, an epoch has nearly every sample
        once, even if a rank is slow.
    seed : int
    comm : MPI.Intracomm, optional
        That of `DataParallel`, so that the length is right from the start. Default: all ranks of the job.
    shards : {'random', 'in_order'}, optional
        ``random`` draws each shard from all samples, and puts its replicas on different hosts. Every rank needs the
        same dataset and the same seed. With ``in_order`` a shard has successive samples, and a rank only reads its own
        shard and the next ones. Default: ``random``, but a loaded state keeps its shards.

    Attributes
    ----------
    seen : ndarray of shape (n_ranks,)
        Number of samples of each shard that have counted so far.
    ends_epochs : bool
        If False, the sampler continues until the loop ends the epoch, as Lightning does after ``len(loader)`` batches.
    has_delayed_counts : bool
        Whether the samples of other ranks count some steps late, as with gossip. Epochs may then be over before this
        rank has begun them. Each still gets a pass with a batch, unless `skip_missed_epochs` is called.
    progress : EpochProgress
    has_run_out : bool
        Whether `epochs` has yielded its last epoch.
    """

    has_delayed_counts = _is_between_epochs = False
    _n_skipped = 0
    _shards: str | None = None
    _ring: Sequence[int] = ()
    _n_epochs: int | None = None

    def __init__(
        self,
        dataset: Sized,
        replicas: int = 2,
        seed: int = 0,
        comm: "MPI.Intracomm | None" = None,
        shards: str | None = None,
    ) -> None:
        check_range("replicas", replicas, 1, 2**31)
        if shards is not None:
            check_one_of("shards", str(shards), ("random", "in_order"))
        self._shards = shards
        self._size, self._replicas, self._seed = len(dataset), replicas, seed
        if not self._size:
            raise InputError("dataset must have at least one sample. Got 0.")
        self._saved: dict[str, Any] = {"seen": [0]}
        self._data = DatasetCheck(dataset, self._size)
        self._stated_length: int | None = None
        self.ends_epochs = True
        # A schedule may need the length before `DataParallel` exists.
        rank, n_ranks = _place_in_job() if comm is None else (comm.Get_rank(), comm.Get_size())
        self._place(rank, n_ranks, is_attached=False)

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.__dict__.update(state)
        if "progress" not in state:  # a pickle of 0.6.0 or earlier
            self._shards = self._shards or "in_order"
            self.progress = EpochProgress(self._size, len(self.seen), int(self.seen.sum()))
        if "_division" not in state:  # a pickle of an earlier release
            self._saved = {"seen": state["seen"].tolist(), "epochs": self._n_finished if "_n_ended" in state else 0}
            self._data, self._stated_length = DatasetCheck(None, self._size), None
            self.ends_epochs = state.get("ends_epochs", True)
            self._place(state.get("_rank", 0), len(self.seen), is_attached=False)

    def attach(self, rank: int, n_ranks: int, hosts: Sequence[Hashable] = ()) -> None:
        """Set the rank, the number of ranks, and the host of each. `DataParallel` does that.

        Raises
        ------
        InputError
            If there are fewer samples than ranks.
        """
        if self._size < n_ranks:
            raise InputError(f"dataset must have at least one sample for each of {n_ranks} ranks. Got {self._size}.")
        if (self._is_attached, self._rank, self._n_ranks) != (True, rank, n_ranks):
            self._ring = ring_of(hosts) if hosts else ()
            self._place(rank, n_ranks, is_attached=True)

    def detach(self) -> None:
        """Stop to count samples, as the training has ended. `DataParallel` does that."""
        self.has_delayed_counts = False
        self._n_ended, self._is_over = self._n_finished, False
        self._is_attached = False
        self._training: _Pass | None = None
        self._drawing: _Pass | None = None

    def _place(self, rank: int, n_ranks: int, is_attached: bool) -> None:
        self._rank, self._n_ranks, self._is_attached = rank, n_ranks, is_attached
        self._is_over = self._is_in_epochs = self.has_run_out = False
        self._training = self._drawing = None
        self._pending = np.zeros(n_ranks)
        self._continue_from_saved()

    def _continue_from_saved(self) -> None:
        """Continue a run, which may have had another number of ranks."""
        ring = (
            self._ring if self.has_random_shards else ()
        )  # a rank with shards in order may lack the files of other ones
        self._division = SampleDivision(
            self._size, self._n_ranks, self._replicas, self._seed, self.has_random_shards, ring
        )
        self.seen = self._division.resume(np.array(self._saved["seen"], dtype=np.float64), self._saved.get("division"))
        self._n_ended, self._epoch = self._saved.get("epochs", 0), self._n_counted
        self._has_prefetched, self._is_between_epochs = False, "epochs" in self._saved
        self._next_epoch = self._n_plain_passes = self._n_finished
        self._epoch = max(self._next_epoch - 1, 0)
        self._orders = self._division.orders(self._rank, self.seen)
        n_samples = self._n_finished * self._size if self._is_between_epochs else int(self.seen.sum())
        self.progress = EpochProgress(self._size, self._n_ranks, n_samples)

    @property
    def has_random_shards(self) -> bool:
        """Whether the shards are random. A state that only counts whole epochs has no shards of its own."""
        if self._shards is not None:
            return self._shards == "random"
        if "division" in self._saved:
            return bool(self._saved["division"].get("random", False))
        return len(self._saved["seen"]) == 1 and not self._saved["seen"][0] % self._size

    @property
    def _n_finished(self) -> int:
        """Number of epochs that are over. An epoch that the loader has prefetched whole lacks a slow rank's samples."""
        is_complete = self._training is not None and self._training.is_complete and not self._repeats_epoch
        n_counted = min(self._n_counted, self._epoch + 1) if self.has_delayed_counts else self._n_counted
        return max(n_counted, self._n_ended, self._epoch + 1 if is_complete else 0)

    @property
    def _n_counted(self) -> int:
        """Number of whole epochs in the samples of all ranks."""
        return int(self.seen.sum()) // self._size

    @property
    def _last_counted(self) -> int:
        """The last epoch of the loop that the samples of all ranks have completed."""
        return min(self._n_counted, self._n_epochs or self._n_counted) - 1

    def skip_missed_epochs(self) -> bool:
        """Let the present pass end the last epoch that the others have completed; return whether it skips any."""
        if (n_missed := self._last_counted - self._epoch) > 0:
            self._n_skipped += n_missed
            self._continue_in(self._last_counted)
        return n_missed > 0

    @property
    def _repeats_epoch(self) -> bool:
        """Whether this rank has come late into the last epoch, with the prefetched end of an earlier one.

        It must then draw again, as the end of its loop would end the training of all ranks.
        """
        if self._training is None or self._epoch + 1 != self._n_epochs or self._training.batches.ended_epoch is None:
            return False
        return bool(self._training.batches.ended_epoch < self._epoch and self.seen.sum() < self._n_epochs * self._size)

    @property
    def is_even(self) -> bool:
        """Whether the samples of all shards have counted about equally often."""
        passes = self.seen / self._division.lengths
        return bool(passes.min() >= MIN_EVEN_USE * passes.mean())

    @property
    def held_shards(self) -> list[int]:
        """The shards from which this rank draws."""
        return list(self._orders)

    @property
    def indices(self) -> list[int]:
        """The sorted indices of all samples that this rank may draw. They are final after ``DataParallel(...)``."""
        division = self._division
        return sorted(division.index_of(sample) for shard in self._orders for sample in division.samples_of(shard))

    def end(self) -> None:
        """End the present pass and `epochs`, as the other ranks have finished."""
        self._is_over, self._has_prefetched = True, False
        if self._training is not None:
            self._training.is_open = False

    def epochs(self, n_epochs: int) -> Iterator[int]:
        """Yield the numbers of the epochs that all ranks together have not finished yet, of ``n_epochs``.

        Use it instead of ``range(n_epochs)``. A late rank then skips the epochs that the others have finished without
        it, and a run that continues from a checkpoint begins with the right epoch.
        """
        self.has_run_out, self._n_epochs = False, n_epochs
        while not self._is_over and (epoch := self._n_finished) < n_epochs:
            self._epoch = self._next_epoch = self._n_ended = epoch  # the program may have left the last epoch early
            self._drop_unused()
            n_seen, self._training, self._drawing, self._is_in_epochs = self.seen.sum(), None, None, True
            try:
                yield epoch
            finally:
                self._is_in_epochs = False
            if self._training is None and self.seen.sum() == n_seen:  # the epoch had no step
                self._n_ended = epoch + 1
        self.has_run_out = not self._is_over

    @property
    def epoch(self) -> int:
        """Number of the epoch that this rank has drawn from last, counted from 0. Use it in logs and names of files.

        It is larger than the variable of the loop if this rank was late, and has joined the others in a later epoch.
        """
        own = self._drawing.epoch if self._drawing is not None and self._drawing.is_open else self._epoch
        return max(own, self._last_counted) if self.has_delayed_counts else own

    def set_epoch(self, epoch: int) -> None:
        """Choose the order of the next pass without `DataParallel`. No loop needs it: each pass has another order."""
        self._n_plain_passes = epoch

    def __len__(self) -> int:
        """Return the number of samples that a rank draws in an epoch if all are equally fast."""
        self._stated_length = self._length
        return self._length

    @property
    def _length(self) -> int:
        return -(-self._size // self._n_ranks)

    def __iter__(self) -> Iterator[int]:
        """Yield sample numbers until the epoch ends."""
        if not self._is_attached:
            yield from self._plain_pass()
        if self._is_attached:  # also if `DataParallel` was created during the pass
            yield from self._counted_pass()

    def _plain_pass(self) -> Iterator[int]:
        order = ShardOrder(self._division.samples_of(self._rank), 0, 1, self._seed)
        n_seen, self._n_plain_passes = self._n_plain_passes * len(order), self._n_plain_passes + 1
        self._pending[:] = 0
        for _ in range(self._length):
            if self._is_attached:
                return
            self._pending[self._rank] += 1
            yield self._division.index_of(order.draw(n_seen))

    def _counted_pass(self) -> Iterator[int]:
        self._drop_unused()
        orders = {shard: copy.copy(order) for shard, order in self._orders.items()}
        epoch = self._next_epoch if self.has_delayed_counts else max(self._next_epoch, self._n_finished)
        this = _Pass(epoch, self._pending.copy(), orders, self._drawing)
        try:
            while this.is_open and not (self.ends_epochs and self._is_at_end(this)):
                if self._drawing is not this:
                    self._drop_unused()
                    self._drawing = this
                shard = min(self._orders, key=self._progress)
                sample = self._orders[shard].draw(self._n_seen(shard))
                self._pending[shard] += 1
                this.n_ahead += 1
                this.batches.n_drawn += 1
                this.queue.add(shard, self._orders[shard].n_passes)
                yield self._division.index_of(sample)
            this.is_complete = this.is_open
            this.batches.ended_epoch = this.epoch if this.is_complete else None
            self._is_between_epochs |= this.is_used and this.is_complete
        finally:
            this.is_open = False

    def _is_at_end(self, this: _Pass) -> bool:
        n_beyond, skipped = self.seen.sum() - (this.epoch + 1) * self._size, self._division.skipped
        if this.n_ahead >= self._length or n_beyond < 0 or (self.has_delayed_counts and not this.is_used):
            return this.n_ahead >= self._length
        if skipped is None or skipped[0] != this.epoch or n_beyond >= MAX_EXTENSION * self._size:
            return True
        return bool((self.seen // self._division.lengths).min() > this.epoch)

    def _drop_unused(self) -> None:
        """Put back the samples of a pass that has ended without a ``backward()``."""
        if (last := self._drawing) is not None and not (last.is_open or last.is_used):
            self._pending, self._orders, self._drawing = last.pending_before, last.orders_before, last.outer

    def backward_begins(self) -> None:
        """Note a ``backward()``. `DataParallel` does that."""
        self.use_drawn()
        if self._training is not None:
            self.progress.use(self._training.batches, self._training.queue.waiting().total())

    @property
    def _counts_epochs(self) -> bool:
        """Whether the program can have planned its schedules by epochs."""
        return self._stated_length is not None or self._n_epochs is not None

    def take_progress(self) -> ProgressReport | None:
        """Return the place of this rank in its epoch. `DataParallel` sends that to all."""
        return self.progress.take_report(self._epoch, self._counts_epochs)

    def loop_place(self) -> LoopPlace | None:
        """Return the progress that schedules follow; None if the loop counts steps, or ends the epochs itself."""
        is_broken_off = self._training is not None and not (self._training.is_open or self._training.is_complete)
        if is_broken_off or not self.ends_epochs:
            return None
        place = self.progress.place(self._epoch, self._n_epochs, self._counts_epochs)
        return None if place is None else place._replace(is_repeated=self._repeats_epoch, n_skipped=self._n_skipped)

    def use_drawn(self) -> None:
        """Note that a ``backward()`` uses the samples that were drawn last."""
        outer = None if self._drawing is None else self._drawing.outer
        if outer is not None and (outer.is_open or (outer.is_used and self._is_in_epochs)):
            self._drop_unused()  # a pass inside of the epoch
        if self._drawing is not None:
            self._training, self._drawing.is_used, self._drawing.outer = self._drawing, True, None
            self._is_between_epochs = self._drawing.is_complete
            self._continue_in(self._drawing.epoch)

    def _continue_in(self, epoch: int) -> None:
        self._epoch, self._next_epoch = epoch, epoch + 1
        if self._training is not None:
            self._training.epoch = epoch

    def _progress(self, shard: int) -> tuple[float, int]:
        """Return the passes of all ranks over a shard, and how many samples this rank has drawn in the last one."""
        order = self._orders[shard]
        return self._n_seen(shard) / len(order), order.n_drawn

    def _n_seen(self, shard: int) -> int:
        """Return how many samples of a shard have been drawn, as far as this rank knows."""
        return int(self.seen[shard] + self._pending[shard])

    def take_pending(self) -> NDArray[np.float64]:
        """Return the samples of each shard that this rank has drawn since the last call."""
        self._is_attached = True  # the caller counts the samples
        self.use_drawn()
        if self._training is not None:
            self._training.n_ahead = 0
        pending, self._pending = self._pending, np.zeros_like(self._pending)
        return pending

    def take_report(self) -> SamplerReport:
        """Return `take_pending`, and how far this rank has got in its shards. `DataParallel` sends that to all."""
        counts = self.take_pending().tolist()
        waiting = {} if self._training is None else self._training.queue.waiting()
        self._has_prefetched = bool(waiting)
        places: list[Place] = []
        for shard, order in self._orders.items():
            for n_passes, n_drawn in order.places:
                n_waiting = waiting.get((shard, n_passes), 0)
                places.append((shard, n_passes, n_drawn - n_waiting, n_waiting))
        return counts, places

    def count(self, rank: int, report: SamplerReport) -> None:
        """Take in the report of a rank whose gradient has counted. `DataParallel` does that."""
        self.seen += report[0]
        self._division.places[rank] = report[1]

    def drop_prefetched(self) -> None:
        """Count the prefetched samples as used, as the loop ends this pass before it reaches them."""
        if self._drawing is not None:
            self._drawing.queue.clear()

    def state_dict(self) -> dict[str, Any]:
        """Return the samples that all ranks have used, and a check of the dataset, as plain numbers and texts."""
        used = self._division.used(self.seen)
        state = {"seen": used.tolist(), "division": self._division.state(used), "data": self._data.state()}
        n_finished = self._epoch if self._has_prefetched else self._n_finished
        n_beyond = used.sum() - n_finished * self._size  # the last step of an epoch may go beyond its end
        is_past_end = n_beyond >= self._n_ranks and self._is_between_epochs and not self._has_prefetched
        return {**state, "epochs": n_finished} if n_beyond < 0 or is_past_end else state

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint, which may be of another number of ranks; during a run, take over ``seen``.

        Raises
        ------
        InputError
            If the state was saved within an epoch of another dataset.
        """
        state = self.for_own_data(state)
        self._saved = copy.deepcopy(dict(state))
        self._drop_unused()
        if self._drawing is None or len(state["seen"]) != self._n_ranks:
            self._continue_from_saved()
            return
        self.seen, self._division.places = np.array(state["seen"], dtype=np.float64), {}
        if self._drawing.is_open:
            self.use_drawn()
            self._continue_in(max(self._epoch, self._n_counted))
        else:  # the program returns to a checkpoint between two epochs
            self._training = self._drawing = None
            self._continue_from_saved()

    def for_own_data(self, state: dict[str, Any], n_epochs: int | None = None) -> dict[str, Any]:
        """Return a state that fits this dataset. Of that of another one, only the finished epochs are kept.

        A loop that ends the epochs itself passes their number, if the state is from the end of one.
        """
        if not (difference := self._data.difference(state.get("data", {}))):
            return state
        n_whole, n_beyond = divmod(int(sum(state["seen"])), state["data"]["size"])
        n_epochs = n_epochs or state.get("epochs", n_whole if n_beyond < len(state["seen"]) else 0)
        if not n_epochs:
            raise InputError(
                f"dataset must be the one with which the state of the Sampler was saved. {difference}. Create and "
                "split it with a fixed seed. To train on other data, load a state from the end of an epoch, or delete "
                'the entry "data" of this one.'
            )
        if self._rank == 0:
            notify(
                f"the dataset is not that of the checkpoint. {difference}. The next epoch has the new samples. If that "
                "is not meant, create and split the dataset with a fixed seed."
            )
        return {"seen": [n_epochs * self._size]}


class SamplerProgress:
    """The part of a running `Sampler` that a late rank receives. Its pass then continues in the epoch of the others."""

    def __init__(self, sampler: Sampler) -> None:
        self._sampler = sampler

    def state_dict(self) -> dict[str, Any]:
        """Return the samples that have counted, and the present epoch."""
        sampler = self._sampler
        counts: dict[str, Any] = {"seen": sampler.seen.tolist(), "places": sampler._division.places}
        counts |= {"used": sampler.progress.n_samples, "counts_epochs": sampler.progress.counts_epochs}
        return {**counts, "epoch": sampler._epoch, "ended": sampler._n_ended}

    def is_ahead_of(self, state: dict[str, Any]) -> bool:
        """Return whether this rank has left the epoch in which another one still uses prefetched batches."""
        return bool(self._sampler._epoch + self._sampler.has_run_out > state["epoch"])

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Take over the progress of another rank."""
        sampler = self._sampler
        sampler.seen, sampler._n_ended = np.array(state["seen"]), max(state["ended"], sampler._n_ended)
        sampler._division.places = dict(state["places"])
        sampler.progress.n_samples, sampler.progress.counts_epochs = state["used"], state["counts_epochs"]
        sampler._continue_in(max(state["epoch"], sampler._epoch))


def compare_samplers(session: "Session", samplers: Sequence[Sampler]) -> list[str]:
    """Compare the datasets of attached samplers between the ranks; return notices for the user. Collective.

    Raises
    ------
    InputError
        If the lengths differ, or with random shards the seeds or the values. Some samples would then be in no shard.
    """
    notices = []
    for sampler in samplers:
        seeds, datasets = zip(
            *session.comm.allgather((sampler._seed if sampler.has_random_shards else None, sampler._data.state())),
            strict=True,
        )
        if len(set(seeds)) > 1:
            raise InputError("Sampler needs the same seed and the same shards on all ranks. Do not add the rank to it.")
        _require_same(datasets if sampler.has_random_shards else [{"size": one["size"]} for one in datasets])
        sampler._data.keep_common(datasets)
        if sampler._stated_length not in (None, sampler._length):
            notices.append(
                f"len(sampler) was {sampler._stated_length} before DataParallel(...), and is {sampler._length} now. A "
                "schedule that was made from len(loader) has the wrong length. Pass the same comm= to the Sampler."
            )
    return notices


def _require_same(datasets: Sequence[dict[str, Any]]) -> None:
    for rank, dataset in enumerate(datasets):
        if not are_alike(datasets[0], dataset):
            sizes = datasets[0].get("size"), dataset.get("size")
            found = f"{sizes[1]} samples, and rank 0 has {sizes[0]}"
            if sizes[0] == sizes[1]:
                found = "other values than rank 0, or another order of its samples"
            raise InputError(
                f"dataset must be the same on all ranks, as the Sampler divides it. Rank {rank} has {found}. "
                "Create, shuffle and split the dataset with a fixed seed. If a rank can only read its own shards of "
                'the whole dataset, pass shards="in_order". If each rank has a dataset of its own, use the default '
                "method with wait=True and no Sampler; for unequal lengths put `with parallel.join():` around the loop."
            )


def notice_of_hosts(samplers: Sequence[Sampler], hosts: Sequence[str]) -> str | None:
    """Return a notice if a loop with these attached samplers cannot spare one of several hosts."""
    ranks = range(len(hosts))
    holders = (one._division.holders_of(shard) for one in samplers if one._replicas > 1 for shard in ranks)
    remedy = 'Pass shards="random" to the Sampler, or start the ranks on the hosts in turn.'
    return hosts_notice(hosts, holders, ranks, remedy)


def _place_in_job() -> tuple[int, int]:
    """Return this rank and the number of ranks, without MPI if the launcher reports both."""
    launch = launcher.inspect()
    if launch.n_ranks is None and launch.launcher != "none":
        from goco_mpi.mpi.process.start import world_size

        return launch.rank, world_size()
    return launch.rank, launch.n_ranks or 1
