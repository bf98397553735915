"""Groups of ranks that are threads of one process, for tests of collective reading."""

import pickle
import threading
from collections.abc import Callable
from typing import Any

from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks

TIME_LIMIT_S = 60.0


def run_on_ranks(size: int, action: Callable[[Ranks], Any], return_errors: bool = False) -> list[Any]:
    """Return the result of ``action`` on each rank.

    If it raises an error on some ranks, that of the lowest is raised, or with ``return_errors`` returned in the place
    of a result.
    """
    barrier = threading.Barrier(size, timeout=TIME_LIMIT_S)
    parts: list[Any] = [None] * size
    results: list[Any] = [None] * size

    def run(rank: int) -> None:
        def gather(part: object) -> list[Any]:
            parts[rank] = pickle.dumps(part)  # ranks share no objects
            barrier.wait()
            gathered = list(map(pickle.loads, parts))
            barrier.wait()
            return gathered

        ranks = Ranks()
        ranks.rank, ranks.size, ranks.gather = rank, size, gather
        try:
            results[rank] = action(ranks)
        except BaseException as error:  # a failed pytest.raises is not an Exception
            results[rank] = error
            if not isinstance(error, InputError):
                barrier.abort()  # the others would wait for this rank

    threads = [threading.Thread(target=run, args=(rank,)) for rank in range(size)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for result in results:
        if isinstance(result, BaseException) and not return_errors:
            raise result
    return results
