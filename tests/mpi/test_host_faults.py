"""A job ends with its model although a host loses its mount or its network, or freezes between two fits."""

import errno
import os

import freezing_rank
import numpy as np
import pytest
from frozen_jobs import LIMIT_S, HostJob, Job

import goco_mpi
from goco_mpi.data.input_file import InputFile
from goco_mpi.mpi.membership.members import Members
from goco_mpi.protocol.membership.limits import Phase

RANK = "import os, signal, time, goco_mpi\nfrom mpi4py import MPI\nrank = MPI.COMM_WORLD.rank\n"


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("entry", "fault", "moment"),
    [("lbfgs", "failing", "early"), ("two_fits", "hung", "opening"), ("lbfgs", "frozen", "loaded")],
)
def test_the_others_end_without_the_first_host(mpiexec, tmp_path, entry, fault, moment):
    job = HostJob(mpiexec, tmp_path, entry, "abc", fault, 0, moment)
    job.check()
    assert "the job ends without rank 0 on node-a," in job.log


@pytest.mark.medium
def test_a_rank_that_hangs_while_saving_at_a_meeting_is_excluded(mpiexec, tmp_path):
    job = HostJob(mpiexec, tmp_path, "lbfgs", "abcab", "hung", 0, "clean-up")
    job.check()
    assert "the job ends without rank 0 on node-a and rank 3 on node-a," in job.log


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("fault", ["cut", "hung"])
def test_rounds_and_checkpoints_outlast_the_limit(mpiexec, tmp_path, fault):
    keys = 'checkpoint.every = 1\nrounds = 1000\ninject = {kind = "delays", work_s = 0.7}'
    with HostJob(mpiexec, tmp_path, "lbfgs", "abc", fault, 0, "early", keys=keys) as job:
        job.wait_until(lambda: list(tmp_path.glob("out.checkpoints/checkpoint-*0[5-9]/complete.json")))
        job.check()


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("entry", ["fit_file", "means"])
def test_a_root_that_is_cut_off_after_saving_keeps_the_claim(mpiexec, tmp_path, entry):
    program = f"""
import runpy
from goco_mpi.mpi.membership.presence import Presence
from goco_mpi.mpi.output import OutputDirectory
def save_and_fall_silent(*arguments, save=OutputDirectory.save):
    Presence._send = lambda presence: None
    return save(*arguments)
if rank == 0:
    OutputDirectory.save = save_and_fall_silent
runpy.run_path({freezing_rank.__file__!r})["ENTRIES"][{entry!r}]()
"""
    job = Job(mpiexec, tmp_path, RANK + program, n_ranks=3)
    job.check_end_without(0)
    assert not [*tmp_path.glob("*.saved-*"), *tmp_path.glob("*.status")], job.log


@pytest.mark.medium
def test_the_second_half_ends_if_the_root_freezes_without_its_claim(mpiexec, tmp_path):
    program = """
from goco_mpi.mpi.output import OutputDirectory
def close_and_freeze(directory, close=OutputDirectory.close):
    close(directory)
    os.kill(os.getpid(), signal.SIGSTOP)
if rank == 0:
    OutputDirectory.close = close_and_freeze
goco_mpi.LogisticRegression(fit_intercept=False, out="out").fit("rows.csv", "y")
"""
    Job(mpiexec, tmp_path, RANK + program, n_ranks=2).check_end_without(0)


@pytest.mark.medium
@pytest.mark.every_quarter
def test_later_fits_go_on_without_a_frozen_rank(mpiexec, tmp_path):
    program = """
import pandas as pd
frame = pd.read_csv("rows.csv").eval("a = a > 0").astype({"a": str})
fit = lambda: goco_mpi.LinearRegression(standard_errors="robust").fit(frame[["a", "b"]], frame.c).coef_
calm = fit()
if rank == 0:
    os.kill(os.getpid(), signal.SIGSTOP)
assert (fit() == calm).all()
goco_mpi.RidgeCV(cv=2).fit(frame[["b"]], frame.c)
goco_mpi.LogisticRegression(fit_intercept=False, out="out").fit("rows.csv", "y")
"""
    job = Job(mpiexec, tmp_path, RANK + program, n_ranks=3)
    job.check_end_without(0)
    assert job.log.count("which may join later") == 1


@pytest.mark.medium
def test_a_fit_never_overlooks_the_files_of_a_silent_rank(mpiexec, tmp_path):
    program = """
import ctypes
from goco_mpi.protocol.membership import attempts
attempts.BUSY_S = 1.0
goco_mpi.Ridge().fit("rows.csv", "y")
header, *rows = open("rows.csv")
for part, out in enumerate([None, "out"]):
    MPI.COMM_WORLD.Barrier()
    if rank == 0:
        ctypes.PyDLL(None).sleep(4 + 4 * part)
        with open("part", "w") as file:
            file.writelines([header, *rows[part::2]])
        os.renames("part", f"parts/{part}.csv")
    goco_mpi.LogisticRegression(fit_intercept=False, out=out).fit("parts", "y")
"""
    job = Job(mpiexec, tmp_path, RANK + program, n_ranks=3, limit_s=None)
    assert job.wait() == 0, job.log
    job.check_model()


@pytest.mark.medium
def test_ranks_that_wait_for_a_healthy_one_leave_the_disk_alone(mpiexec, tmp_path):
    program = """
from goco_mpi.mpi.membership.own_signs import own
from goco_mpi.mpi.output import OutputDirectory
def probe():
    open(f"probed-{rank}", "w").close()
    return True
def save_after_two_probes(*arguments, save=OutputDirectory.save):
    wanted = own.signs.n_probes + 2
    with own.in_package():
        while rank == 0 and own.signs.n_probes < wanted:
            time.sleep(0.05)
    return save(*arguments)
own.disk_works, OutputDirectory.save = probe, save_after_two_probes
goco_mpi.Ridge(out="out").fit("rows.csv", "y")
"""
    job = Job(mpiexec, tmp_path, RANK + program, n_ranks=4, limit_s=None)
    assert job.wait() == 0, job.log
    assert 0 < len(list(tmp_path.glob("probed-*"))) < 4  # a busy machine may need a witness


@pytest.mark.medium
def test_a_rank_in_the_program_is_never_stopped(mpiexec, tmp_path):
    program = f"""
def work(*arguments):
    if rank == 0 and not os.path.exists(name := f"done-{{len(arguments)}}"):
        time.sleep({LIMIT_S + 2})
        open(name, "w").close()
with goco_mpi.standby_sum(float, range(4)) as total:
    work(total())
goco_mpi.train("experiment.toml", out="out", callback=work)
"""
    job = Job(mpiexec, tmp_path, RANK + program, n_ranks=3)
    assert job.wait() == 0, job.log
    assert len(list(tmp_path.glob("done-*"))) == 2


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("n_ranks", [1, 2])
def test_a_program_gets_its_unsaved_model_and_fails(mpiexec, tmp_path, n_ranks):
    program = """
import errno, goco_mpi, numpy as np, os
def over_quota(*arguments, **named):
    raise OSError(errno.EDQUOT, "Disk quota exceeded")
savez, np.savez = np.savez, over_quota
model = goco_mpi.Ridge(out="out").fit("rows.csv", "y")
np.savez = savez
del over_quota
unclosed = open(f"got-{os.getpid()}", "w")
print(len(model.coef_), file=unclosed)
"""
    job = Job(mpiexec, tmp_path, program, n_ranks=n_ranks)
    assert job.wait() == 1, job.log
    assert job.log.count("no model was saved in 'out'") == 1
    assert [path.read_text() for path in tmp_path.glob("got-*")] == ["5\n"] * n_ranks


@pytest.mark.mpi
def test_a_fault_of_all_disks_has_the_code_of_a_failed_run(session, tmp_path, monkeypatch):
    def fail(*arguments, **named):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    path = session.broadcast(tmp_path) / "rows.csv"
    session.from_root(lambda: np.savetxt(path, np.eye(9, 2), delimiter=",", header="a,y", comments=""))
    monkeypatch.setattr(InputFile, "__init__", fail)
    with pytest.raises(
        goco_mpi.RunError, match=f"file system has failed on {os.uname().nodename}: Input/out"
    ) as raised:
        goco_mpi.train({"data": {"source": str(path), "target": "y"}, "model": {"kind": "least_squares"}})
    assert raised.value.exit_code == 1
    assert isinstance(raised.value, goco_mpi.InputError)  # which programs for 0.4.0 catch


@pytest.mark.mpi
@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ("", (600, 600)),
        ("shutdown_s = 60.0", (600, 60)),
        ("sum_wait_s = 3600", (3600, 600)),
        ("sum_wait_s = 90\nshutdown_s = 60", (90, 60)),
    ],
)
def test_the_variable_replaces_defaults_but_no_keys(tmp_path, monkeypatch, keys, expected):
    found, close = [], Members.close

    def note_limits(members):
        found.append((members.presence.limit_s(Phase.SET_UP), members.presence.limit_s(Phase.END)))
        close(members)

    monkeypatch.setattr(Members, "close", note_limits)
    monkeypatch.setenv("GOCO_SHUTDOWN_S", "600")
    (path := tmp_path / "experiment.toml").write_text(f'rounds = 1\ndata.source = "synthetic"\n[stop]\n{keys}')
    goco_mpi.train(path)
    assert found == [expected]
