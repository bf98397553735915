"""Count the samples that all ranks have trained on, without those that a loader or the program has only prefetched."""

from collections.abc import Sequence
from typing import NamedTuple

from torch.utils.data import BatchSampler

from goco_mpi.torch.loader_queue import callers
from goco_mpi.torch.schedule_pace import LoopPlace


class PassBatches:
    """The batches of one pass over a sampler. Create it while the loader draws its first sample.

    Without a ``BatchSampler`` among the calling functions, each sample counts as a batch.

    Attributes
    ----------
    size : int
        Samples per batch.
    n_drawn : int
        Samples that the sampler has yielded.
    n_used : int
        Batches that backward passes have used.
    ended_epoch : int or None
        The epoch whose last sample the pass has drawn.
    """

    def __init__(self) -> None:
        owners = (frame.f_locals.get("self") for frame in callers() if frame.f_code.co_name == "__iter__")
        batches = next((one for one in owners if isinstance(one, BatchSampler)), None)
        self.size: int = getattr(batches, "batch_size", 1)
        self._drops_last, self._is_batched = getattr(batches, "drop_last", False), hasattr(batches, "batch_size")
        self.n_drawn = self.n_used = self._n_fetched = 0
        self.ended_epoch: int | None = None

    def count(self, n_samples: int) -> int:
        """Return the number of batches that the loader makes of so many samples."""
        return n_samples // self.size if self._drops_last else -(-n_samples // self.size)

    def use(self, n_prefetched: int) -> None:
        """Note a backward pass, while the workers of the loader have so many samples.

        A program that fetches in advance takes several batches at the start of a pass, and then one at a time.
        """
        n_fetched = self.count(self.n_drawn) - self.count(n_prefetched)
        takes_several = not self._is_batched or (self.n_used > 0 and n_fetched > self._n_fetched + 1)
        self.n_used, self._n_fetched = n_fetched if takes_several else min(self.n_used + 1, n_fetched), n_fetched

    @property
    def n_unused(self) -> int:
        """Number of samples that are drawn, and that later backward passes will use."""
        return (self.count(self.n_drawn) - self.n_used) * self.size


class ProgressReport(NamedTuple):
    """The place of one rank in its epoch.

    Attributes
    ----------
    epoch, n_unused : int
    is_drawn : bool
        Whether the rank has drawn the last sample of that epoch.
    counts_epochs : bool
        Whether its program has asked for the length of the loader, or for the epochs.
    """

    epoch: int
    n_unused: int
    is_drawn: bool
    counts_epochs: bool


class EpochProgress:
    """The samples of all ranks so far. At the end of an epoch they are exactly a multiple of the dataset's length.

    Parameters
    ----------
    size, n_ranks : int
    n_samples : int
        The samples of earlier runs.

    Attributes
    ----------
    n_samples : int
        As of the last step, and the same on all its ranks.
    counts_epochs : bool
        Whether the loop goes by epochs. If not, its schedules are planned in steps.
    """

    def __init__(self, size: int, n_ranks: int, n_samples: int) -> None:
        self._size, self._n_ranks, self.n_samples, self.counts_epochs = size, n_ranks, n_samples, False
        self._batches: PassBatches | None = None
        self._n_samples_before = self._n_backwards = self._n_reported = 0
        self._n_passes = n_samples // size

    def use(self, batches: PassBatches, n_prefetched: int) -> None:
        """Note a backward pass of this rank."""
        if batches is not self._batches:
            ended = None if self._batches is None else self._batches.ended_epoch
            self._n_samples_before = self.n_samples if ended is None else max(self.n_samples, (ended + 1) * self._size)
            self._batches, self._n_passes, self._n_reported = batches, self._n_passes + 1, 0
        self._n_backwards += 1
        batches.use(n_prefetched)

    def take_report(self, epoch: int, counts_epochs: bool) -> ProgressReport | None:
        """Return the place of this rank for the next step; None if it has not trained on these samples."""
        if (batches := self._batches) is None:
            return None
        self._n_reported = batches.n_used
        return ProgressReport(epoch, batches.n_unused, batches.ended_epoch == epoch, counts_epochs)

    def count(self, n_drawn: int, reports: Sequence[ProgressReport | None]) -> None:
        """Take in the reports of a step, after which all ranks together have drawn so many samples."""
        for report in filter(None, reports):
            end = (report.epoch + 1) * self._size
            n_used = (end if report.is_drawn else min(n_drawn, end)) - self._n_ranks * report.n_unused
            self.n_samples = max(self.n_samples, n_used)
            self.counts_epochs |= report.counts_epochs

    def place(self, epoch: int, n_epochs: int | None, counts_epochs: bool) -> LoopPlace | None:
        """Return the place of the loop; None if it does not go by the epochs of these samples."""
        if (batches := self._batches) is None or not (counts_epochs or self.counts_epochs):
            return None
        n_accumulated = (batches.n_used - self._n_reported) * batches.size * self._n_ranks
        return LoopPlace(
            n_samples=max(min(self.n_samples + n_accumulated, (epoch + 1) * self._size), self.n_samples),
            n_samples_before=self._n_samples_before,
            epoch_samples=self._size,
            epoch_batches=max(batches.count(-(-self._size // self._n_ranks)), 1),
            n_epochs=n_epochs,
            n_passes=self._n_passes,
            n_batches=batches.n_used,
            n_backwards=self._n_backwards,
        )
