"""Many fits in a row on real ranks that round differently: make soak SOAK=mixed.

The ranks have the BLAS kernels of different processors, the second one lacks goco's compiled kernels, and a random one
is late for each fit or slow in it. All ranks must have the same bits, and the model of scikit-learn.
It needs x86-64 with AVX2, and numpy with OpenBLAS. With --equal the ranks keep their BLAS, which may be another one.
A run is one start of the ranks, with all its fits.
"""

import os
import subprocess
import sys
import time
import warnings

from soak_budget import RUN_LIMIT_S, Budget, soak_parser

PROCESSORS = ["Haswell", "Sandybridge", "Nehalem"]
NEWTON = {"solver": "newton-cholesky", "tol": 1e-11}
FIT_LIMIT_S = 10
"""Each fit adds so much to the limit of its run. Most take less than a second."""


def cases(package, seed):
    """Return models with their arguments, and the attribute that both packages must share."""
    import numpy as np
    import scipy.sparse as sp
    from sklearn.pipeline import make_pipeline

    rng = np.random.default_rng(seed)
    x = (rng.standard_normal((600, 20)) + 2.0 * rng.standard_normal((600, 1))) * np.geomspace(0.3, 3.0, 20) + 10.0
    z = (x - 10.0) @ rng.standard_normal((20, 3))
    z = z / z.std(axis=0) + 0.7 * rng.standard_normal(z.shape)
    y, amounts, classes = z[:, 0], np.exp(z[:, 0] / 2), z.argmax(axis=1)
    wide = sp.random_array((600, 2500), density=0.01, format="csr", random_state=rng)
    return [
        (package.LogisticRegression(**NEWTON), (x, y > 0), "coef_"),
        (package.LinearRegression(), (x.astype(np.float32), y), "coef_"),
        (package.LogisticRegression(class_weight="balanced", **NEWTON), (x, classes), "coef_"),
        (package.Ridge(), (x, z), "coef_"),
        (package.LinearRegression(), (np.c_[x, x[:, :3]], y), "coef_"),
        (package.Lasso(0.05, tol=1e-12, max_iter=100_000), (x, y), "coef_"),
        (package.PCA(3), (np.eye(30)[np.arange(600) % 30],), "explained_variance_"),
        (package.ElasticNet(0.05, positive=True, tol=1e-12, max_iter=100_000), (x, y), "coef_"),
        (package.PoissonRegressor(**NEWTON), (x, amounts.round()), "coef_"),
        (package.StandardScaler(), (x,), "scale_"),
        (package.GammaRegressor(**NEWTON), (x, amounts), "coef_"),
        (make_pipeline(package.StandardScaler(), package.PCA(5), package.Lasso(0.01, tol=1e-12)), (x, y), "coef_"),
        (package.TweedieRegressor(power=1.5, **NEWTON), (x, amounts), "coef_"),
        (package.LogisticRegression(tol=1e-10, max_iter=1000), (wide, y > 0), "coef_"),
        (package.PCA(2), (wide.multiply(np.geomspace(30.0, 1e-9, 2500)).tocsr(),), "explained_variance_"),
    ]


def fit_on_this_rank(n_fits, equal, first_seed):
    from types import SimpleNamespace

    import numpy as np
    from mpi4py import MPI
    from sklearn import decomposition, linear_model, preprocessing

    import goco_mpi
    from goco_mpi.compute import kernels
    from goco_mpi.pieces.sums import Computation

    def slowly(computation, piece, term=Computation.term):
        time.sleep(piece_s)
        return term(computation, piece)

    warnings.simplefilter("error")
    world, rng, Computation.term = MPI.COMM_WORLD, np.random.default_rng(first_seed), slowly
    theirs, found = SimpleNamespace(**vars(decomposition) | vars(linear_model) | vars(preprocessing)), []
    if world.rank == 1 and not equal:
        kernels.compiled = None
    for seed in range(first_seed * n_fits, (first_seed + 1) * n_fits):
        if len(found) == n_fits:
            break
        for place, (model, arguments, attribute) in enumerate(cases(goco_mpi, seed)[: n_fits - len(found)]):
            late_s, piece_s = rng.choice([[0.0, 0.0], [0.1, 0.0], [0.0, 0.005]]) * (
                rng.integers(world.size) == world.rank
            )
            time.sleep(late_s)
            steps = [step for _, step in getattr(model.fit(*arguments), "steps", [(None, model)])]
            bits = [
                np.asarray(value).tobytes()
                for step in steps
                for name, value in sorted(vars(step).items())
                if name[-1] == "_"
            ]
            found.append((seed, place, getattr(steps[-1], attribute), bits))
    for seed, place, _, bits in found:  # only now do the ranks wait for each other
        assert all(other == bits for other in world.allgather(bits)), f"the ranks differ in fit {seed, place}"
    for seed, place, values, _ in found[world.rank :: world.size]:
        model, arguments, attribute = cases(theirs, seed)[place]
        wanted = getattr(getattr(model.fit(*arguments), "steps", [(None, model)])[-1][1], attribute)
        accuracy = 1e-4 if wanted.dtype == np.float32 else 1e-6
        np.testing.assert_allclose(values, wanted, atol=accuracy * np.abs(wanted).max(), err_msg=f"fit {seed, place}")
    if world.allreduce(1) and world.rank == 0:
        print(f"{len(found)} fits on {world.size} ranks have equal bits, and the models of scikit-learn.")


def command(mpiexec, n_ranks, *words):
    """Return the command that starts Python on ranks with the BLAS kernels of different processors."""
    ranks = [
        ["-n", "1", "env", f"OPENBLAS_CORETYPE={PROCESSORS[rank % 3]}", sys.executable, *words]
        for rank in range(n_ranks)
    ]
    return [*mpiexec, *[word for rank in ranks for word in [":", *rank]][1:]]


def start(options, seed):
    n_ranks = options.ranks[seed % len(options.ranks)]
    words = ["-m", "mpi4py", __file__, f"--fits={options.fits}", f"--seed={seed}", "--ranks"]
    limit = ["timeout", "--foreground", "--verbose", "--kill-after=20", str(RUN_LIMIT_S + FIT_LIMIT_S * options.fits)]
    launch = command(options.mpiexec.split(), n_ranks, *words)
    if code := subprocess.call([*limit, *launch], env=os.environ | {"OMP_NUM_THREADS": "1"}):
        sys.exit(f"seed {seed}, {n_ranks} ranks: exit code {code}")


if __name__ == "__main__":
    parser = soak_parser(__doc__)
    parser.add_argument("--fits", type=int, default=45, help="in each run")
    parser.add_argument("--ranks", type=int, nargs="*", default=[2, 3, 5], help="none: this process is a rank")
    parser.add_argument("--equal", action="store_true")
    parser.add_argument("--mpiexec", default="mpiexec")
    options = parser.parse_args()
    if options.ranks:
        with Budget(options) as budget:
            for seed in budget.seeds():
                start(options, seed)
    else:
        fit_on_this_rank(options.fits, options.equal, options.seed or 0)
