"""Generalized linear models with offsets by the textbook's Fisher scoring, which shares no code with the package."""

import numpy as np

POWERS = {"poisson": 1.0, "gamma": 2.0, "tweedie": 1.5}


def slopes_and_curvatures(kind, outputs, y):
    """Return the derivatives of each row's loss, and the expected second ones. Classes are 0 and 1."""
    if kind == "least_squares":
        return outputs - y, np.ones(len(y))
    if kind == "logistic":
        p = 1 / (1 + np.exp(-outputs))
        return p - y, p * (1 - p)
    means = np.exp(outputs)
    return (means - y) * means ** (1 - POWERS[kind]), means ** (2 - POWERS[kind])


def newton(kind, x, y, offsets, weights=1.0, l2=0.0):
    """Return the coefficients of the columns ``x``. ``l2`` has a strength for each, beside the sum of the losses."""
    first = np.log(y + 0.5) if kind in POWERS else 0.0
    params = np.linalg.lstsq(x, first - offsets, rcond=None)[0]
    for _ in range(100):
        slopes, curvatures = slopes_and_curvatures(kind, x @ params + offsets, y)
        hessian = x.T @ ((weights * curvatures)[:, None] * x) + l2 * np.eye(x.shape[1])
        params = params - np.linalg.solve(hessian, x.T @ (weights * slopes) + l2 * params)
    return params


def sample(kind, n_rows=300, level=0.0):
    """Return three features, targets, and offsets about a ``level`` that depend on the first feature."""
    rng = np.random.default_rng(3)
    x = rng.normal(size=(n_rows, 3))
    offsets = 0.5 * x[:, 0] + rng.uniform(-1, 1, n_rows)
    outputs = x @ [0.3, -0.4, 0.0] + 0.5 + offsets
    if kind == "least_squares":
        y = outputs + rng.normal(size=n_rows)
    elif kind == "logistic":
        y = rng.random(n_rows) < 1 / (1 + np.exp(-outputs))
    else:
        y = rng.gamma(4.0, np.exp(outputs) / 4) if kind == "gamma" else rng.poisson(np.exp(outputs))
    return x, y.astype(float), offsets + level


def with_ones(x):
    return np.column_stack([x, np.ones(len(x))])
