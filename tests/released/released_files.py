"""The archive of files that version 0.1.0 wrote. ``write_files.py`` lists its contents."""

import json
import tarfile
from pathlib import Path

with tarfile.open(Path(__file__).with_name("files-0.1.0.tar.xz")) as archive:
    CONTENTS = {entry.name: archive.extractfile(entry).read() for entry in archive}

EXPECTED = json.loads(CONTENTS["expected.json"])
RUNS = [*EXPECTED["runs"], "stopped", "resumed", "warm"]
CHECKPOINTS = sorted({name.partition(".")[0] for name in CONTENTS if "@" in name})


def method_of(run):
    return json.loads(CONTENTS[f"{run}/run.json"])["config"]["method"]["kind"]


def unpack(directory):
    for name, content in CONTENTS.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
    return directory
