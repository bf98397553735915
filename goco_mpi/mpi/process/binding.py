"""Give a rank its cores back after OpenMP or the MPI library has bound its threads to a few of them.

With a variable such as ``OMP_PROC_BIND``, an OpenMP library binds the thread that loads it to one place, which is a set
of cores. New threads inherit that. scikit-learn and PyTorch each bring such a library.
"""

import contextlib
import functools
import os
import threading
import warnings
from collections.abc import Collection
from pathlib import Path
from typing import Any

from goco_mpi import _CORES_AT_IMPORT
from goco_mpi.compute import threads
from goco_mpi.mpi.process.cores import cores_of, listed_cores, openmp_binds

Cores = frozenset[int]

_LIBRARY_NAMES = (b"libgomp", b"libomp", b"libiomp")

_libraries: dict[bytes, _OpenMp] = {}
"""The OpenMP libraries whose binding has been undone, by their paths."""
_lock = threading.Lock()


def undo_openmp() -> None:
    """Undo the binding by the OpenMP libraries that were loaded since the last call, and keep the workers unbound."""
    with _lock:
        own = given = cores_of(0)
        new = {path: _OpenMp(path) for path in _loaded_libraries() if path not in _libraries}
        _libraries.update(new)
        if binding := [library for library in new.values() if library.places]:
            bound = {place for library in binding for place in (library.places[0], library.own_place)}
            if own in bound:  # otherwise the library had not bound yet, or the program has chosen other cores since
                given = max(binding, key=lambda library: library.n_cores).cores_at_start(own)  # the first one saw most
            _move(bound, given)
        threads.before_work(functools.partial(_free_worker, [one for one in _libraries.values() if one.places], given))


def _free_worker(libraries: list[_OpenMp], cores: Cores) -> None:
    for library in libraries:
        library.register_thread()
    _bind(0, cores)


def free_openmp_threads() -> None:
    """Let the threads that OpenMP has started so far use all cores of this rank."""
    _move({place for library in _libraries.values() for place in library.places}, cores_of(0))


def openmp_cores(path: str) -> Cores:
    """Return the cores to which a compiled module binds its OpenMP threads; none if it does not bind them."""
    try:
        return Cores().union(*_OpenMp(os.fsencode(path)).places)
    except OSError:
        return Cores()


def return_to(cores: Cores) -> None:
    """Give ``cores`` to this thread, and to all that are bound like it."""
    _move({cores_of(0)}, cores)


def undo_since_import() -> None:
    """Return to the cores that this process had when it imported goco_mpi, unless OpenMP had bound it by then."""
    if not openmp_binds() or len(_CORES_AT_IMPORT) > len(cores_of(0)):
        return_to(_CORES_AT_IMPORT)


class _OpenMp:
    """An OpenMP library. Those of LLVM and Intel bind a thread at its first call, which may be one of these.

    Attributes
    ----------
    places : list of Cores
    own_place : Cores
        The place of the calling thread.
    n_cores : int
        Number of cores that the process had when the library started.
    """

    def __init__(self, path: bytes) -> None:
        import ctypes

        self._calls = calls = ctypes.CDLL(os.fsdecode(path), mode=os.RTLD_NOLOAD)
        self._is_gnu = not hasattr(calls, "kmp_set_blocktime")
        self.places: list[Cores] = []
        for place in range(calls.omp_get_num_places() if hasattr(calls, "omp_get_num_places") else 0):
            cores = (ctypes.c_int * calls.omp_get_place_num_procs(place))()
            calls.omp_get_place_proc_ids(place, cores)
            self.places.append(Cores(cores))
        self.own_place = self.places[max(0, calls.omp_get_place_num())] if self.places else Cores()
        self.n_cores: int = calls.omp_get_num_procs() if self.places else 0

    def register_thread(self) -> None:
        """Make the first call of this thread, after which the library does not bind it again in a call of BLAS."""
        self._calls.omp_get_max_threads()

    def cores_at_start(self, own: Cores) -> Cores:
        """Return the cores that the process had when the library started, or else the largest known part of them.

        The places may be only some of these cores. With ``GOMP_CPU_AFFINITY`` they may even lie outside.
        """
        if not self._is_gnu and "norespect" in os.environ.get("KMP_AFFINITY", ""):
            return _CORES_AT_IMPORT
        if self._is_gnu and (reported := self._reported_cores()):
            return reported
        is_unchecked = self._is_gnu and os.environ.get("GOMP_CPU_AFFINITY") and not os.environ.get("OMP_PLACES")
        known = Cores() if is_unchecked else Cores().union(*self.places)
        candidates = [known, _CORES_AT_IMPORT] if own != _CORES_AT_IMPORT else [known]
        # numpy may have started threads before, and a process usually has the cores of its parent.
        candidates += [cores for cores in map(cores_of, _thread_ids()) if cores not in self.places]
        candidates += [parent] if (parent := cores_of(os.getppid())) >= own else []
        for cores in candidates:
            if len(cores) == self.n_cores and cores >= known:
                return cores
        if len(known or own) < self.n_cores:
            warnings.warn(
                f"OpenMP has bound this process to {len(known or own)} of its {self.n_cores} cores, and the others are "
                "unknown. Import goco_mpi first, or unset OMP_PLACES and GOMP_CPU_AFFINITY.",
                stacklevel=2,
            )
        return known or own

    def _reported_cores(self) -> Cores:
        """Return the cores that GNU's library, from GCC 9 on, reports for a thread without a place: those at start."""
        import ctypes

        if not hasattr(self._calls, "omp_capture_affinity"):
            return Cores()
        text = ctypes.create_string_buffer(1 << 16)
        arguments = text, ctypes.c_size_t(len(text)), b"%A"
        thread = threading.Thread(target=self._calls.omp_capture_affinity, args=arguments)
        thread.start()
        thread.join()
        cores = listed_cores(text.value.decode())
        return cores if len(cores) == self.n_cores else Cores()


def _loaded_libraries() -> list[bytes]:
    """Return the paths of the OpenMP libraries in the order in which they were loaded, which threadpoolctl loses."""
    import ctypes

    paths: list[bytes] = []

    def note(entry: Any, size: int, data: int) -> int:
        paths.append(entry[1] or b"")  # the name follows the address
        return 0

    callback = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.POINTER(ctypes.c_char_p), ctypes.c_size_t, ctypes.c_void_p)
    ctypes.PyDLL(None).dl_iterate_phdr(callback(note), None)
    return [path for path in paths if path.rpartition(b"/")[2].startswith(_LIBRARY_NAMES)]


def _move(bound: Collection[Cores], cores: Cores) -> None:
    """Give ``cores`` to each thread that has one of the ``bound`` sets."""
    for thread in _thread_ids():
        if cores_of(thread) in bound:
            _bind(thread, cores)


def _thread_ids() -> list[int]:
    try:
        return [int(path.name) for path in Path("/proc/self/task").iterdir()]
    except OSError:
        return [0]


def _bind(thread: int, cores: Cores) -> None:
    with contextlib.suppress(AttributeError, OSError):
        os.sched_setaffinity(thread, cores)
