"""Print the correct digits on NIST's reference data for linear regression, beside those of LAPACK's QR.

``python tests/checks/nist_digits.py /usr/share/gretl/data/nist`` uses the files of Debian's gretl-data.
"""

import re
import sys
from pathlib import Path

import numpy as np
import scipy.linalg

from goco_mpi import LinearRegression


def digits(found, certified):
    return -np.log10(max(np.abs(found / certified - 1).max(), 1e-15))


if __name__ == "__main__":
    lost = []
    for path in sorted(Path(sys.argv[1]).glob("*.dat")):
        text = path.read_text()
        powers, certified = np.array(re.findall(r"^\s+B(\d+)\s+(\S+)\s+\S+\s*$", text, re.MULTILINE), dtype=float).T
        table = np.loadtxt(text.rpartition("Data:")[2].splitlines()[1:], comments="--")
        y, intercept = table[:, 0], int(powers[0] == 0)
        x = table[:, 1:] ** powers if table.shape[1] == 2 else np.c_[np.ones(len(y)), table[:, 1:]]
        model = LinearRegression(fit_intercept=bool(intercept)).fit(x[:, intercept:], y)
        ours = digits(np.r_[[model.intercept_] * intercept, model.coef_], certified)
        q, r = np.linalg.qr(x)
        theirs = digits(scipy.linalg.solve_triangular(r, q.T @ y), certified)
        print(f"{path.stem:10} goco {ours:4.1f}  QR {theirs:4.1f}")
        lost.append(theirs - ours)
    sys.exit(int(max(lost) > 2))
