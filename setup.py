"""The compiled kernels, which may be missing: without a compiler numpy computes. All else is in setup.cfg."""

from pathlib import Path

from setuptools import Extension, setup

FOLDER = "goco_mpi/core/objectives/"

setup(
    ext_modules=[
        Extension(
            "goco_mpi.core.objectives._kernels",
            [FOLDER + "_kernels.c"],
            depends=sorted(map(str, Path(FOLDER).glob("_kernels_*.h"))),
            extra_compile_args=["-O3", "-g0"],
            py_limited_api=True,
            optional=True,
        ),
        Extension(
            "goco_mpi.data._text",
            ["goco_mpi/data/_text.c"],
            extra_compile_args=["-O3", "-g0"],
            py_limited_api=True,
            optional=True,
        ),
    ],
    options={"bdist_wheel": {"py_limited_api": "cp311"}},
)
