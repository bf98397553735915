"""Fuzz the compiled code under GCC's sanitizers for addresses and undefined behaviour: make test-sanitizers."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from other_compilers import CHECK, PYTEST, ROOT, copy_package

FLAGS = "-fsanitize=address,undefined -fno-sanitize-recover=all"
TESTS = (
    "data/test_plain_text.py",
    "data/test_fuzzed_text.py",
    "data/test_text_as_arrays.py",
    "linear/test_table_tiles.py",
)


def library(name):
    return subprocess.check_output(["gcc", f"-print-file-name={name}"], text=True).strip()


def main():
    sanitized = {
        "LD_PRELOAD": f"{library('libasan.so')} {library('libstdc++.so')}",  # pyarrow throws exceptions
        "ASAN_OPTIONS": "detect_leaks=0",
        "PYTHONMALLOC": "malloc",
        "ARROW_DEFAULT_MEMORY_POOL": "system",
        "GOCO_FUZZ_CASES": os.environ.get("GOCO_FUZZ_CASES", "2000"),
    }
    steps = [
        (["setup.py", "--quiet", "build_ext", "--inplace"], {"CC": "gcc", "CFLAGS": FLAGS}),
        (["-c", CHECK], sanitized),
        (["-c", PYTEST, "-qs", *(ROOT / "tests" / name for name in TESTS)], sanitized),
    ]
    with tempfile.TemporaryDirectory() as clone:
        copy_package(Path(clone))
        for words, variables in steps:
            subprocess.run([sys.executable, *words], cwd=clone, env=os.environ | variables, check=True)


if __name__ == "__main__":
    main()
