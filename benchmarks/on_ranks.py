"""The program that `benchmarks.measuring.Setup.call` starts on every rank."""

import importlib
import json
import sys


def main(name: str, options: str) -> None:
    """Call the function ``module:name`` with a session and options in JSON; rank 0 prints the result."""
    from goco_mpi.mpi.session import Session  # first: it sets BLAS threads before numpy loads

    with Session() as session:
        module, _, function = name.partition(":")
        result = getattr(importlib.import_module(module), function)(session, **json.loads(options))
        if session.rank == 0:
            print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
