"""The compiled kernels, which may be missing: without a compiler numpy computes. All else is in setup.cfg."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

FOLDER = "goco_mpi/compute/"
HEADERS = sorted(map(str, Path(FOLDER).glob("_kernels_*.h")))
HAS_LIMITED_API = not sysconfig.get_config_var("Py_GIL_DISABLED")
# They follow CFLAGS. The kernels need their order of operations, which -Ofast and Intel's icx would change.
FLAGS = ["-O3", "-g0", "-fno-fast-math"]
# Without these, old versions of GCC keep sums in memory and load vectors in halves: 1.6 times slower with AVX2.
OLD_GCC_FLAGS = ["-fschedule-insns", "-fsched-pressure", "-mno-avx256-split-unaligned-load"]


class BuildOrExplain(build_ext):
    """Replaces an extension that cannot be built by a module whose ImportError has the reason, as pip hides it."""

    def run(self) -> None:
        """Build all extensions, and leave only the library or the module of each."""
        self.force = True  # an earlier build may have had another compiler
        self.reasons: dict[str, str] = {}
        super().run()
        for extension in self.extensions:
            library = Path(self.get_ext_fullpath(extension.name))
            substitute = library.with_name(f"{extension.name.rpartition('.')[2]}.py")
            substitute.unlink(missing_ok=True)
            if reason := self.reasons.get(extension.name):
                library.unlink(missing_ok=True)
                library.parent.mkdir(parents=True, exist_ok=True)
                substitute.write_text(f"raise ImportError({reason!a})\n")

    def build_extension(self, extension: Extension) -> None:
        """Build one extension, and note the reason if that fails."""
        own_flags, extension.extra_link_args = flags_for(self.compiler.compiler_so)
        extension.extra_compile_args = [*FLAGS, *own_flags]
        with copied_errors() as errors:
            try:
                super().build_extension(extension)
            except Exception as error:
                errors.seek(0)
                printed = errors.read().decode(errors="replace")
                self.reasons[extension.name] = reason_of(self.compiler.compiler_so[0], printed, error)
                raise


def flags_for(compiler: list[str]) -> tuple[list[str], list[str]]:
    """Return the further flags for compiling and for linking that a compiler needs, also behind a wrapper."""
    try:
        done = subprocess.run([*compiler, "-dM", "-E", "-x", "c", os.devnull], capture_output=True)
    except OSError:
        return [], []
    macros = dict(re.findall(r"#define (\w+) (\d+)", done.stdout.decode(errors="replace")))
    if macros.keys() & {"__INTEL_COMPILER", "__INTEL_LLVM_COMPILER"}:
        return [], ["-static-intel"]  # a job may lack the compiler's module, with its libraries
    is_gcc = not macros.keys() & {"__clang__", "__NVCOMPILER"}
    return OLD_GCC_FLAGS if is_gcc and "__x86_64__" in macros and macros.get("__GNUC__") in ("7", "8") else [], []


@contextlib.contextmanager
def copied_errors() -> Iterator[IO[bytes]]:
    """Yield a file with the standard error of this process and its children, and print it afterwards."""
    with tempfile.TemporaryFile() as file:
        original = os.dup(2)
        os.dup2(file.fileno(), 2)
        try:
            yield file
        finally:
            os.dup2(original, 2)
            os.close(original)
            file.seek(0)
            sys.stderr.write(file.read().decode(errors="replace"))


def reason_of(compiler: str, printed: str, error: Exception) -> str:
    """Return in one line why a build has failed."""
    if shutil.which(compiler) is None:
        return f"there was no C compiler ({compiler}) at installation"
    lines = re.sub(r"\x1b\[[\d;]*[mK]", "", printed).strip().splitlines()
    errors = [line for line in lines if re.search(r"(?i)\berror\b[^:]*:|\bld[\w.]*: (?!warning)", line)]
    first = (errors or lines[-1:] or [" ".join(str(error).split())[-100:]])[0]
    return f"{Path(compiler).name} failed at installation: {first.strip()[:200]}"


setup(
    ext_modules=[
        Extension(
            "goco_mpi.compute._kernels",
            [FOLDER + "_kernels.c"],
            depends=HEADERS,
            py_limited_api=HAS_LIMITED_API,
            optional=True,
        ),
        Extension(
            "goco_mpi.data._text",
            ["goco_mpi/data/_text.c"],
            depends=[*HEADERS, "goco_mpi/data/_text_cells.h", "goco_mpi/data/_text_words.h"],
            py_limited_api=HAS_LIMITED_API,
            optional=True,
        ),
    ],
    cmdclass={"build_ext": BuildOrExplain},
    options={"bdist_wheel": {"py_limited_api": "cp314"}} if HAS_LIMITED_API else {},
)
