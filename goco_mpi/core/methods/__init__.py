"""The methods, each in a file of its name with its options; no exchange of messages.

A round is: compute a gradient; `Method.send` turns state and gradient into a message; messages are exchanged;
`Method.receive` updates the state. `goco_mpi.mpi` exchanges messages by MPI and `goco_mpi.simulate` in one process.

Variants are methods of their own, so that impossible combinations of options cannot be written down. An outside method
is named ``module:CLASS``, so that the record says which code ran. Entry points would make every rank read the metadata
of all installed packages.
"""

import functools
import importlib
import pkgutil

from goco_mpi.core.methods.base import Algorithm, Encoding, Gradient, Method, State, WorkerContext
from goco_mpi.errors import InputError, check_one_of

SHARED = ("adaptive_weights", "averaged", "base", "master", "options", "own_momentum", "preconditioned")
"""The files of this folder that are no methods."""
ELSEWHERE = {"goco_exact": "goco_mpi.core.exact_goco.method", "lbfgs": "goco_mpi.core.exact_solver"}
"""The modules of the values of ``method.kind`` that have their own interface in place of `Method`."""
NOT_CALLED = ("end_reason", "hops", "message_size_in", "relay")
"""Functions of `Method` in 0.6.0. A method that needs one would otherwise give another result without a notice."""


@functools.cache
def method_kinds() -> tuple[str, ...]:
    """Return the names of all methods in the package. The folder is listed only once.

    Examples
    --------
    >>> "push_pull" in method_kinds(), "master" in method_kinds()
    (True, False)
    """
    files = {module.name for module in pkgutil.iter_modules(__path__)}.difference(SHARED)
    return tuple(sorted(files | ELSEWHERE.keys()))


def is_outside_method(kind: object) -> bool:
    """Return whether a value of ``method.kind`` names a class, which `method_class` would import."""
    return isinstance(kind, str) and ":" in kind


def method_class(kind: str) -> type[Algorithm]:
    """Return the class of a method by its name, or of one outside the package by ``module:CLASS``.

    The method ``push_sum`` is the class ``PushSum`` in the file ``push_sum.py``.

    Raises
    ------
    InputError
        If there is no such method.

    Examples
    --------
    >>> method_class("push_sum").__name__
    'PushSum'
    >>> method_class("goco_mpi.core.methods.dgd:Dgd") is method_class("dgd")
    True
    """
    place, separator, name = kind.partition(":")
    if not separator:
        check_one_of("method.kind", kind, (*method_kinds(), "module:CLASS"))
        place, name = ELSEWHERE.get(kind, f"{__name__}.{kind}"), class_name(kind)
    try:
        found: type[Algorithm] = getattr(importlib.import_module(place), name)
    except Exception as error:  # a module of others may raise anything
        raise InputError(
            f"method.kind = {kind!r} cannot be imported: {error!r}. Name it as module:CLASS, and have the module "
            "installed, or its directory in PYTHONPATH, on all ranks."
        ) from None
    if separator and not (isinstance(found, type) and issubclass(found, Method) and found.exchange == "gossip"):
        raise InputError(
            f"method.kind = {kind!r} must be a class derived from goco_mpi.core.methods.Method, with "
            f"exchange = 'gossip'. Got {found!r}."
        )
    if separator and (ignored := [name for name in NOT_CALLED if hasattr(found, name)]):
        raise InputError(
            f"method.kind = {kind!r} defines {ignored[0]}, which the rounds do not call. Override message_size for the "
            "length of a message, and end a run from an Observer. See Method for its functions."
        )
    return found


def class_name(kind: str) -> str:
    """Return the name of a method's class.

    Examples
    --------
    >>> class_name("exact_diffusion")
    'ExactDiffusion'
    """
    return "".join(word.capitalize() for word in kind.split("_"))


__all__ = [
    "Algorithm",
    "Encoding",
    "Gradient",
    "Method",
    "State",
    "WorkerContext",
    "class_name",
    "is_outside_method",
    "method_class",
    "method_kinds",
]
