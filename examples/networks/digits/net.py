"""A small network for the 1,797 handwritten digits that come with scikit-learn."""

import torch
from sklearn.datasets import load_digits

import goco_mpi.torch as goco


def build(seed: int) -> goco.Classifier:
    """Return the network with its training and test rows. PyTorch's generator has the seed already."""
    images, labels = map(torch.tensor, load_digits(return_X_y=True))
    train, test = torch.utils.data.random_split(torch.utils.data.TensorDataset(images / 16, labels), [0.75, 0.25])
    module = torch.nn.Sequential(torch.nn.Linear(64, 32), torch.nn.ReLU(), torch.nn.Linear(32, 10))
    return goco.Classifier(module, train, test)
