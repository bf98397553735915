"""The saved state of a sampler refuses other rows, and accepts the same ones."""

import io
import pickle

import numpy as np
import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from torch.utils.data import ConcatDataset, Subset, TensorDataset  # noqa: E402

from goco_mpi.errors import InputError  # noqa: E402
from goco_mpi.torch import Sampler  # noqa: E402

X = torch.randn(3000, 3, 7, 5, generator=torch.Generator().manual_seed(0))
Y = X[:, 0, 0].argmax(dim=1)


class Unreadable(TensorDataset):
    def __getitem__(self, number):
        raise AssertionError("the check has read a sample")


FORMS = {
    "tensors": TensorDataset,
    "subset": lambda x, y: Subset(TensorDataset(x, y), list(range(1, len(x), 2))),
    "concatenated": lambda x, y: ConcatDataset([Unreadable(x[:99], y[:99]), TensorDataset(x[99:], y[99:])]),
    "pairs": lambda x, y: list(zip(x, y.tolist(), strict=True)),
    "array": lambda x, y: np.column_stack([x[:, 0, 0].double(), y]),
}


def resume(before, after):
    file = io.BytesIO()
    torch.save(Sampler(before).state_dict(), file)
    Sampler(after).load_state_dict(torch.load(io.BytesIO(file.getvalue())))


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
def test_other_rows_are_refused_and_rounding_is_not(form):
    some_labels = torch.where(torch.arange(len(Y)) % 7 == 3, (Y + 1) % 5, Y)
    for x, y in (X[:-2], Y[:-2]), (X.flip(0), Y.flip(0)), (1.2 * X, Y), (X, some_labels):
        with pytest.raises(InputError, match="must be the one with which the state of the Sampler was saved"):
            resume(form(X, Y), form(x, y))
    for x in X.double(), X.bfloat16(), X * (1.0 + 1e-4 * X.flip(0)), X.transpose(1, 3).contiguous().transpose(1, 3):
        resume(form(X, Y), form(x, Y))


def test_another_split_of_lazy_data_is_refused():
    resume(Subset(Unreadable(X), range(2000)), Subset(Unreadable(-X), list(range(2000))))
    with pytest.raises(InputError, match="other values, or another order"):
        resume(Subset(Unreadable(X), range(2000)), Subset(Unreadable(X), range(1000, 3000)))


def test_data_that_cannot_be_compared_are_accepted(tmp_path):
    random_state, gaps = torch.get_rng_state(), torch.tensor([[np.nan, np.inf, 1e-9]] * 9)
    resume(Unreadable(X), Unreadable(-X))
    resume(TensorDataset(X, Y), Unreadable(X, Y))
    resume(TensorDataset(X, Y), range(len(X)))
    resume([("here/a.png", 1)], [("there/a.png", 1)])
    resume(gaps, gaps * torch.tensor([1.0, 1.0, -1.0]))
    resume(TensorDataset(torch.eye(3).to_sparse(), torch.empty(3, 0)), np.array(["a", "b", "c"]))
    resume(np.ones(9), np.memmap(tmp_path / "rows", np.float64, "w+", shape=9))
    assert torch.equal(torch.get_rng_state(), random_state)


def test_rows_that_the_program_changes_are_not_compared():
    rows = X.clone()
    sampler = Sampler(rows)
    rows += 1.0
    Sampler(-X).load_state_dict(sampler.state_dict())
    assert len(pickle.dumps(sampler)) < X.nbytes / 100


@pytest.mark.parametrize("n_of_other", [1, 7], ids=["exactly", "beyond the end"])
def test_other_rows_are_accepted_only_between_epochs(capsys, n_of_other):
    sampler, states = Sampler(X[:20]), []
    sampler.attach(0, 2)
    for _ in sampler:
        sampler.count(0, sampler.take_report())
        sampler.count(1, ([0.0, n_of_other], []))
        states.append(sampler.state_dict())
    grown = Sampler(X[:30])
    with pytest.raises(InputError, match="from the end of an epoch"):
        grown.load_state_dict(states[0])
    grown.load_state_dict(sampler.state_dict())
    assert "It had 20 samples, and now has 30" in capsys.readouterr().err
    grown.attach(0, 1)
    assert next(grown.epochs(5)) == 1
    assert sorted(grown) == list(range(30))
