"""Execute the file of a model in a worker process, which imports this module to find the functions of that file.

The directory of this module and the name of the file are in ``sys.path``. Each worker gets the present value of that
list, while its environment may be that of an older fork server.
"""


def _execute_model_file() -> None:
    import multiprocessing
    import sys
    from pathlib import Path
    from typing import Any, NoReturn

    file = next(entry for entry in map(str, sys.path) if entry.startswith(f"{__name__}=")).partition("=")[2]
    names, process = globals(), vars(multiprocessing.current_process())
    names.update(__file__=file, __doc__=None)
    own_names, was_inheriting = dict(names), "_inheriting" in process
    process["_inheriting"] = True  # as for a script: multiprocessing refuses to start processes from the top level
    try:
        exec(compile(Path(file).read_bytes(), file, "exec", dont_inherit=True), names)
    except Exception as error:
        # A pool waits for ever if a worker cannot unpickle its task. So the task itself raises the error.
        reason = f"{type(error).__name__}: {error}"
        if "bootstrapping phase" in reason or "daemonic processes" in reason:
            reason = "Its top level starts processes. Start them in a function, such as the one that builds the model."

        def fail(*arguments: Any, **keywords: Any) -> NoReturn:
            raise ImportError(f"A worker process cannot import {Path(file).name}. {reason}")

        def find(name: str) -> Any:
            if name.startswith("__"):
                raise AttributeError(name)
            return fail

        names.clear()
        names.update(own_names, __getattr__=find, __builtins__=sys.modules["builtins"])
    finally:
        if not was_inheriting:
            del process["_inheriting"]


if __name__ == "goco_model":
    _execute_model_file()
