"""The model of `make run`: a network in numpy, for the 1,797 handwritten digits that come with scikit-learn."""

import numpy as np
from mpi4py import MPI
from scipy.special import log_softmax, softmax
from sklearn.datasets import load_digits

N_PIXELS, WIDTH, N_CLASSES, N_TEST_ROWS = 64, 256, 10, 450
SLOW_RANK = 1


class Network:
    """Two dense layers with a ReLU between them. The slow rank computes each gradient ``slowness`` times."""

    score_name = "accuracy"

    def __init__(self, seed: int, slowness: int) -> None:
        rng = np.random.default_rng(seed)
        images, labels = load_digits(return_X_y=True)
        images = np.c_[images / 8.0 - 0.6, np.ones(len(images))]  # the last column is for the biases
        test, train = np.split(rng.permutation(len(images)), [N_TEST_ROWS])
        self.images, self.targets = images[train], labels[train]
        self.test_images, self.test_labels = images[test], labels[test]
        self.x0 = 0.1 * rng.standard_normal((N_PIXELS + 1 + N_CLASSES) * WIDTH)
        self.n_repeats = slowness if MPI.COMM_WORLD.rank == SLOW_RANK else 1

    def loss(self, x: np.ndarray, rows: np.ndarray, weights: np.ndarray) -> float:
        """Return the weighted sum of the cross-entropies of some rows."""
        _, logits = forward(x, self.images[rows])
        return -weights @ log_softmax(logits, axis=1)[np.arange(len(rows)), self.targets[rows]]

    def gradient(self, x: np.ndarray, rows: np.ndarray, weights: np.ndarray, out: np.ndarray, seed: int) -> None:
        """Write the gradient of that sum into ``out``."""
        (_, second), (of_first, of_second) = layers(x), layers(out)
        for _ in range(self.n_repeats):
            hidden, logits = forward(x, images := self.images[rows])
            errors = weights[:, None] * (softmax(logits, axis=1) - np.eye(N_CLASSES)[self.targets[rows]])
            of_second[:] = errors.T @ hidden
            of_first[:] = images.T @ (errors @ second * (hidden > 0.0))

    def score(self, x: np.ndarray, part: slice) -> tuple[int, int]:
        """Return the number of right answers in a part of the test rows, and the number of these rows."""
        _, logits = forward(x, self.test_images[part])
        return np.count_nonzero(logits.argmax(axis=1) == self.test_labels[part]), len(logits)


def layers(vector: np.ndarray) -> list[np.ndarray]:
    """Return views of the weights of both layers."""
    return np.split(vector.reshape(-1, WIDTH), [N_PIXELS + 1])


def forward(x: np.ndarray, images: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the outputs of both layers."""
    first, second = layers(x)
    hidden = np.maximum(images @ first, 0.0)
    return hidden, hidden @ second.T
