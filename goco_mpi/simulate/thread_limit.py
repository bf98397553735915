"""Fix the number of threads of numerical libraries, on which their rounding may depend."""

import os
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def limited_threads(n_threads: int) -> Iterator[None]:
    """Give so many threads to the libraries of this process, to those that it loads, and to new processes."""
    import threadpoolctl

    before = dict(os.environ)
    os.environ.update(dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), str(n_threads)))
    try:
        with threadpoolctl.threadpool_limits(n_threads):
            yield
    finally:
        os.environ.clear()
        os.environ.update(before)
