"""Tables with words and gaps on several ranks."""

import numpy as np
import pytest
from resumption import common_directory

from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.data.files import text_files

EXPERIMENT = """
data = {source = "t.csv", ignore = ["id"]}
model = {kind = "least_squares", l2 = 0.0}
"""


@pytest.mark.mpi(min_size=1)
def test_all_ranks_train_and_predict_rows_in_order(session, monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 300)
    targets = [row // 20 + (2 * (row % 7) if row % 5 else -3) for row in range(200)]
    lines = [f'{row},"site\n{row // 20}",{row % 7 if row % 5 else ""},{targets[row]}\n' for row in range(200)]
    with common_directory(session) as directory:
        table, experiment, run, out = (directory / name for name in ("t.csv", "e.toml", "run", "p.csv"))
        if session.rank == 0:
            table.write_text("id,site,size,target\n" + "".join(lines))
            experiment.write_text(EXPERIMENT)
            (directory / "bad.csv").write_text(table.read_text() + "200,a,large,0\n")
        session.barrier()
        assert main(["run", str(experiment), f"--out={run}", "--quiet"]) == 0
        assert main(["predict", str(run), str(table), "--key=id", f"--out={out}"]) == 0
        assert main(["predict", str(run), str(directory / "bad.csv"), f"--out={out}", "--force"]) == 2
        np.testing.assert_allclose(np.loadtxt(out, delimiter=",", skiprows=1).T, [range(200), targets], atol=1e-6)
