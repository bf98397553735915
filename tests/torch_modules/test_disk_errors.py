"""A disk error in a worker of a DataLoader counts as one, although PyTorch keeps only its text."""

import errno

import pytest

from goco_mpi.errors import as_disk_error

torch = pytest.importorskip("torch", reason="torch is not installed")


class Unreadable(torch.utils.data.Dataset):
    def __init__(self, number):
        self.number = number

    def __len__(self):
        return 1

    def __getitem__(self, index):
        raise OSError(self.number, "some words", "images/17.png")


@pytest.mark.variants("all")
@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
@pytest.mark.parametrize("number", [errno.EIO, errno.ENOENT])
def test_the_error_of_a_worker_is_recognised(number):
    with pytest.raises(OSError) as raised:
        next(iter(torch.utils.data.DataLoader(Unreadable(number), num_workers=1, multiprocessing_context="fork")))
    assert (as_disk_error(raised.value) is not None) == (number == errno.EIO)
