"""Execute the file of a user's model, and name the user's line in its errors.

Only the worker processes of that model run such a file elsewhere, in ``for_workers/goco_model.py``.
"""

import contextlib
import importlib.machinery
import inspect
import linecache
import os
import sys
import sysconfig
import traceback
import types
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar, cast

from goco_mpi import forks  # noqa: F401, it guards the calls of the model
from goco_mpi.config.own_model_keys import FILE_OF_OBJECT, sources_of
from goco_mpi.config.schema import ModelConfig
from goco_mpi.data.own_model.global_seeds import seed_globals
from goco_mpi.errors import GocoError, InputError
from goco_mpi.record.result import Result

MODULE = "goco_model"
"""The ``__name__`` of the file, which therefore skips its part for ``__main__``. Unlike the stem of the file, it
hides no other module, and pickles stay valid if the file is renamed."""
_FOR_WORKERS = str(Path(__file__).with_name("for_workers"))
_LIBRARY_PLACES = "<", f"{sysconfig.get_path('stdlib')}{os.sep}", f"{Path(__file__).parents[2]}{os.sep}"
_LIBRARY_FOLDERS = {"site-packages", "dist-packages"}


_given: list[object] = []


@contextlib.contextmanager
def given_model(model: object) -> Iterator[Callable[[Result], Result]]:
    """Let the experiments in a block use a model that a program has passed as an object, or as a function.

    It yields a function that gives the module of such an object the parameters of a result.
    """

    def keep(result: Result) -> Result:
        if hasattr(model, "goco_recipe"):
            cast("Any", model).at(result.x)
        return result

    _given.append(model)
    try:
        yield keep
    finally:
        _given.pop()


class ModelFile:
    """The file and the function of ``model.kind``. The experiment must come from the user, and never from a record."""

    _is_running = False
    _last_sources: ClassVar[dict[Path, bytes]] = {}

    def __init__(self, keys: ModelConfig) -> None:
        self._keys = keys
        self._path, self._name = keys.file_and_function
        self._build: Any = None

    def build(self, seed: int) -> Any:
        """Execute the file, and return the result of its function.

        Raises
        ------
        InputError
            If the file lacks the function, or the code of the user fails.
        """
        if ModelFile._is_running:
            raise InputError("The file of a model must not start its run. Put that below if __name__ == '__main__':.")
        if str(self._path) != FILE_OF_OBJECT:
            self._build = self._function_of_file()
        elif not _given:
            raise InputError("This experiment got its model as an object. Set model.kind = 'FILE.py:FUNCTION' instead.")
        elif isinstance(model := _given[-1], type) or inspect.isroutine(model):
            self._build = model
        elif isinstance(model, str | Path):
            raise InputError(f"model must be an object or a function. Got {model!r}. Name a file in model.kind.")
        elif self._keys.arguments:
            raise InputError("model.arguments need a function that builds the model. Got an object. Leave them out.")
        else:
            return model
        with self.guard(f"{self._name}({', '.join(['seed', *self._keys.arguments])})"):
            seed_globals(seed)
            return self._build(seed, **self._keys.arguments)

    def _function_of_file(self) -> Any:
        self._prepare_imports()
        module = sys.modules[MODULE] = types.ModuleType(MODULE)
        module.__file__ = str(self._path.absolute())
        ModelFile._is_running = True
        try:
            with self.guard("its file"):
                exec(compile(self._path.read_bytes(), module.__file__, "exec", dont_inherit=True), vars(module))
        finally:
            ModelFile._is_running = False
        if not callable(function := getattr(module, self._name, None)):
            raise InputError(f"model.kind must name a function of {str(self._path)!r}. Got {self._name!r}.")
        return function

    def _prepare_imports(self) -> None:
        """Let the file import those beside it, and workers the file. Forget the modules of an earlier model."""
        directory, sources = str(self._path.parent.absolute()), sources_of(self._path.absolute())
        if sources != ModelFile._last_sources:
            for name, module in list(sys.modules.items()):
                file = getattr(module, "__dict__", {}).get("__file__")
                if name != "__main__" and isinstance(file, str) and Path(file) in ModelFile._last_sources:
                    del sys.modules[name]
        ModelFile._last_sources = sources
        others = [one for one in sys.path if one != _FOR_WORKERS and not str(one).startswith(f"{MODULE}=")]
        others = [one for one in others if Path(one).resolve() != Path(directory).resolve()]
        if self._is_name_taken(others):
            others.append(directory)
            if self._path.stem in sys.stdlib_module_names:  # a worker starts with the working directory in its path
                os.environ["PYTHONSAFEPATH"] = "1"
        else:
            others.insert(0, directory)
        sys.path[:] = [*others, _FOR_WORKERS, f"{MODULE}={self._path.absolute()}"]
        importlib.invalidate_caches()

    def _is_name_taken(self, path: list[str]) -> bool:
        """Return whether the file would hide a module of Python or of a library, as ``random.py`` does."""
        spec = importlib.machinery.PathFinder.find_spec(self._path.stem, path)
        return spec is not None and spec.origin is not None and not self._is_of_user(spec.origin)

    @contextlib.contextmanager
    def guard(self, call: str, function: object = None) -> Iterator[None]:
        """Turn any error of the user's code in a block into one line. ``call`` names the ``function`` that it runs."""
        try:
            yield
        except MemoryError:
            raise
        except (Exception, SystemExit) as error:
            text = str(error) if isinstance(error, GocoError) else f"{type(error).__name__}: {error}"
            place = self._place_of_error(error) or self._place_of(function)
            raise InputError(f"The model failed in {call}. {' '.join(text.split()).rstrip('.')}.{place}") from error

    def fault(self, text: str, function: object = None) -> InputError:
        """Return the error for a wrong result of a function, by default the one that builds the model."""
        return InputError(f"{text}{self._place_of(function)}")

    def _place_of_error(self, error: BaseException) -> str:
        lines = [(frame.filename, frame.lineno) for frame in traceback.extract_tb(error.__traceback__)]
        if isinstance(error, SyntaxError) and error.filename:
            lines.append((error.filename, error.lineno))
        return next((_place(file, line) for file, line in reversed(lines) if line and self._is_of_user(file)), "")

    def _place_of(self, function: object) -> str:
        for code in (getattr(one, "__code__", None) for one in (function, self._build)):
            if code is not None and self._is_of_user(code.co_filename):
                return _place(code.co_filename, code.co_firstlineno)
        return "" if str(self._path) == FILE_OF_OBJECT else f" See {str(self._path)!r}."

    def _is_of_user(self, file: str) -> bool:
        is_library = file.startswith(_LIBRARY_PLACES) or not _LIBRARY_FOLDERS.isdisjoint(Path(file).parts)
        return file == str(self._path.absolute()) or (os.path.isfile(file) and not is_library)  # noqa: PTH113


def _place(file: str, line: int) -> str:
    linecache.checkcache(file)
    shown = Path(file).relative_to(Path.cwd()) if Path(file).is_relative_to(Path.cwd()) else file
    return f" See {shown}, line {line}: {linecache.getline(file, line).strip()}"
