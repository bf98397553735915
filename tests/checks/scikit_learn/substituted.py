"""Run the installed scikit-learn's tests of its estimators with ours in their place. Arguments go to pytest.

``substituted.toml`` lists the tests that cannot pass, with a reason each. They must fail in the way that it names.
"""

import inspect
import os
import re
import sys
import tomllib
from pathlib import Path

import pytest
import sklearn.decomposition
import sklearn.linear_model
import sklearn.preprocessing

import goco_mpi

FILES = (
    "linear_model/tests/test_base.py",
    "linear_model/tests/test_ridge.py",
    "linear_model/tests/test_logistic.py",
    "linear_model/tests/test_common.py",
    "linear_model/tests/test_coordinate_descent.py",
    "linear_model/tests/test_sparse_coordinate_descent.py",
    "linear_model/_glm/tests/test_glm.py",
    "decomposition/tests/test_pca.py",
    "preprocessing/tests/test_data.py",
)
PACKAGES = sklearn.linear_model, sklearn.decomposition, sklearn.preprocessing
ORIGINALS = {name: getattr(one, name) for one in PACKAGES for name in goco_mpi.__all__ if name in one.__all__}
OURS = {name: getattr(goco_mpi, name) for name in ORIGINALS}
EXCEPTIONS = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())


class Substitution:
    """The plugin. Test files import our classes, while scikit-learn's own code keeps its classes."""

    @pytest.hookimpl(wrapper=True)
    def pytest_collection(self):
        with pytest.MonkeyPatch.context() as patch:
            for name, original in ORIGINALS.items():
                for module in (*PACKAGES, sklearn.linear_model._glm, sys.modules[original.__module__]):
                    if hasattr(module, name):
                        (setattr if module in PACKAGES else patch.setattr)(module, name, OURS[name])
            return (yield)

    def pytest_collection_modifyitems(self, items):
        items[:] = filter(uses_ours, items)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item, call):
        report = yield
        for kind, tests in EXCEPTIONS.items():
            if report.failed and call.excinfo and item.originalname in tests:
                pattern, reason = tests[item.originalname]
                if re.search(pattern, f"{item.name} {call.excinfo.exconly()}", re.DOTALL):
                    report.outcome, report.wasxfail = "skipped", f"{kind}: {reason}"
        return report


def uses_ours(item):
    """Return whether the body or a parameter of a test names one of our classes."""
    values = item.callspec.params.values() if hasattr(item, "callspec") else ()
    names = [getattr(value, "__name__", type(value).__name__) for value in (getattr(v, "func", v) for v in values)]
    helpers = [value for value in values if inspect.isfunction(value) and value.__module__ == item.module.__name__]
    return any(name in OURS for name in names + [n for f in (item.function, *helpers) for n in f.__code__.co_names])


if __name__ == "__main__":
    root = Path(sklearn.__file__).parent
    options = ["-q", "-c", os.devnull, f"--rootdir={root}", f"--confcutdir={root}", "-p", "no:cacheprovider"]
    options += ["--disable-warnings", *sys.argv[1:]]
    sys.exit(pytest.main([*options, *(str(root / file) for file in FILES)], plugins=[Substitution()]))
