"""Give an output directory to one job at a time, without file locks and without comparing clocks.

A job creates the file ``DIR.status/claim``, which only one job can do, also on NFS. Its first line names the job. A few
ranks change their parts of the second line every second. Another job watches that file: if it changes, the job is
refused, and if not, it replaces the claim. On the same node it looks for the process instead.

A job that was only suspended may thus lose its claim. So it asks `Claim.is_lost` before it writes.
A single rank loses it when its job goes on without it, or has ended.

Locks may be missing on Lustre, and NFS keeps the lock of a lost node. A rank may freeze between that check and its
rename. So the rank that replaces it takes its temporary files away, without which the rename fails.
"""

import contextlib
import errno
import os
import shutil
import threading
import time
import uuid
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Self

import msgspec

from goco_mpi.errors import DISK_FAULTS, ArgumentError
from goco_mpi.record import atomic_files, status_files
from goco_mpi.record.own_files import in_the_way

FILE = "claim"
PERIOD_S = 1.0
"""Time between two changes of the file by one rank."""
N_RENEWING_RANKS = 4
"""Ranks at equal distances that change the file. So does the last rank, as they may all be on one frozen host."""
SILENCE_S = 10.0
"""Time without a change after which a job counts as ended."""
ENDING_S = 2.0
"""Time in which a job that is being killed may end, before the next one is refused."""
REPAIR_S = 2.0
"""A deleted claim is made again only so soon after it was last seen. A rank that has replaced the owner keeps the file
for as long, so that the former owner cannot mistake the end of the job for a deletion."""
POLL_S = 0.1
TOKEN_BYTES = 12


class Owner(msgspec.Struct, frozen=True):
    """The job that has a claim.

    Attributes
    ----------
    token : str
        Unique for each claim.
    host, pid
        Of the rank that took the claim, or that has replaced it.
    machine : str
        The same for all processes that see each other; empty if unknown.
    started : str
        When that process began. Its ``pid`` may be used again.
    is_fault_tolerant : bool
        Whether the job may go on without that process.
    job, n_restarts
        The number of the batch job, if there is one, and how often Slurm has requeued it.
    excluded : frozenset of int
        The ranks of the job that must not write any more.
    """

    token: str = "unknown"
    host: str = ""
    pid: int = 0
    machine: str = ""
    started: str = ""
    is_fault_tolerant: bool = False
    job: str = ""
    n_restarts: int = 0
    excluded: frozenset[int] = msgspec.field(default=frozenset(), name="left_out")

    def __str__(self) -> str:
        job = f"job {self.job}" if self.job else "another job"
        return f"{job} (process {self.pid} on {self.host})" if self.pid else job


Ticket = tuple[Path, Owner]
"""The file of a claim and its owner, as the other ranks get them."""


class Claim:
    """A job's claim to an output directory, as one rank has it. Call `close`, or use it as a context manager.

    Parameters
    ----------
    out : Path
    option : str
        The option that sets ``out``, such as ``--out``, for messages.
    """

    def __init__(self, out: Path, option: str) -> None:
        self._out, self._option = out, option
        self._ticket: Ticket | None = None
        self._created: list[Path] = []
        self._has_taken = self._replaces_own = self.was_lost = False
        self._seen_s: float | None = None
        self._rank = 0
        self._renewing: list[int] = [0]
        self._kept_until_s: float | None = None
        self._closed = threading.Event()
        self._thread: threading.Thread | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    @property
    def token(self) -> str | None:
        """A text that all ranks of this job have, and no other job."""
        return None if self._ticket is None else self._ticket[1].token

    def take(
        self, is_fault_tolerant: bool = False, replaces_own: bool = False, token: str = "", rank: int = 0
    ) -> Ticket | None:
        """Take the claim, on one rank. Return None if its file cannot be written, which later checks will report.

        With ``replaces_own`` an earlier claim of this process counts as ended. So does one with the same ``token``,
        which another ``rank`` of this job took before it froze.

        Raises
        ------
        ArgumentError
            If another job is using the directory, or a foreign file has the name of its claim or status.
        """
        owner = _this_process(is_fault_tolerant, token or new_token())
        try:
            file = status_files.directory_of(atomic_files.resolve(self._out)) / FILE
            if (foreign := status_files.foreign_file(file.parent)) is not None:
                raise in_the_way(foreign, self._option)
            self._created = [parent for parent in file.parent.parents if not parent.exists()]
            self._replaces_own = replaces_own
            self._take(file, owner)
            self._has_taken, self._seen_s = True, time.monotonic()
            self._ticket, self._rank = (file, owner), rank
            self._start_renewing()
        except OSError as error:
            if error.errno in DISK_FAULTS:
                raise
            with contextlib.suppress(OSError):  # a full disk may have had room for the empty directory
                status_files.directory_of(atomic_files.resolve(self._out)).rmdir()
        return self._ticket

    def _take(self, file: Path, owner: Owner) -> None:
        for _ in range(round(SILENCE_S / POLL_S)):
            if _create(file, owner):
                return
            if (other := self._ended_owner(file, owner)) is None:
                time.sleep(POLL_S)
                continue
            # Of the jobs that have found the same owner ended, only one gets this file. It may be killed, too.
            successor = file.with_name(f"{file.name}.{other.token}")
            self._take(successor, owner)
            with contextlib.suppress(FileNotFoundError):
                if _owner_of(_read(file)) == other:
                    atomic_files.rename(successor, file)
                else:
                    successor.unlink()
            if _owner_of(_read(file)) == owner:
                return
        raise OSError(f"{file} can be neither created nor read")

    def _ended_owner(self, file: Path, own: Owner) -> Owner | None:
        """Watch a claim until its owner has ended, and return that; None if the claim has gone or is another one."""
        last, n_silent, n_looks = _read(file), 0, 0
        if (other := _owner_of(last)) is None:
            return None
        is_requeued = other.job == own.job and other.n_restarts < own.n_restarts
        if is_requeued or other.token == own.token or (self._replaces_own and _is_same_process(other, own)):
            return other
        while n_silent * POLL_S < SILENCE_S:  # not by the clock: the file system may have hung for both jobs
            is_near = bool(own.machine) and other.machine == own.machine
            is_running = is_near and _start_of(other.pid) == other.started
            if is_near and not is_running and not other.is_fault_tolerant:
                break
            time.sleep(POLL_S)
            if _owner_of(content := _read(file)) != other:
                return None
            n_silent, n_looks = 0 if is_running or content != last else n_silent + 1, n_looks + 1
            if n_silent == 0 and n_looks * POLL_S >= ENDING_S:
                raise ArgumentError(
                    f"{self._option} {str(self._out)!r} is in use by {other}. Wait until that job has ended, or choose "
                    f"another {self._option.removesuffix(' =')}."
                )
            last = content
        return other

    def join(self, ticket: Ticket | None, rank: int, size: int) -> None:
        """Share the claim that a rank of this job has taken."""
        self._ticket, self._rank = ticket, rank
        self.is_lost()  # only a rank that has seen the file can miss it: its node may have another file system
        self._renewing = sorted({*range(0, size, -(-size // N_RENEWING_RANKS)), size - 1})
        if rank in self._renewing:
            self._start_renewing()

    def renewals(self, ranks: Collection[int]) -> list[bytes]:
        """Return the texts that some ranks change while they run; none if this rank cannot read them."""
        with contextlib.suppress(OSError):
            if (ticket := self._ticket) is not None and not self.is_lost() and (content := _read(ticket[0])):
                line = content.partition(b"\n")[2]
                return [line[self._place(rank) :][:TOKEN_BYTES] for rank in self._renewing if rank in ranks]
        return []

    def _place(self, rank: int) -> int:
        """Return where a rank writes in the second line. One that has replaced the owner comes last."""
        return TOKEN_BYTES * [*self._renewing, rank].index(rank)

    def exclude(self, ranks: Iterable[int]) -> None:
        """Take the claim from some ranks of this job, and become its owner. The root calls this before it writes.

        All files that are being written in the directory are cancelled.
        """
        if self._ticket is None or self.is_lost():
            return
        file, owner = self._ticket
        excluded = owner.excluded.union(map(int, ranks))
        if excluded == owner.excluded:
            return
        owner = msgspec.structs.replace(_this_process(owner.is_fault_tolerant, owner.token), excluded=excluded)
        atomic_files.cancel_files(file.parent)
        with contextlib.suppress(OSError, ArgumentError):
            with atomic_files.atomic_file(file, durable=False) as opened:
                opened.write(msgspec.json.encode(owner) + b"\n")
                self.check()
            if not self._has_taken:
                self._kept_until_s = time.monotonic() + REPAIR_S
            self._ticket, self._has_taken = (file, owner), True
            atomic_files.cancel_files(self._out)
            self._start_renewing()

    def _start_renewing(self) -> None:
        if self._ticket is not None and self._thread is None and not self._closed.is_set():
            self._thread = threading.Thread(target=self._renew, args=self._ticket, name="goco_mpi.claim", daemon=True)
            self._thread.start()

    def _renew(self, file: Path, owner: Owner) -> None:
        while not self._closed.wait(PERIOD_S) and not self.was_lost:
            if not self.is_lost():
                with contextlib.suppress(OSError), file.open("r+b") as opened:  # the close sends it to an NFS server
                    if self._is_shared(_owner_of(opened.readline()), owner):
                        opened.seek(opened.tell() + self._place(self._rank))
                        opened.write(new_token().encode())

    def _is_shared(self, found: Owner | None, owner: Owner) -> bool:
        return found is not None and found.token == owner.token and self._rank not in found.excluded

    def is_lost(self) -> bool:
        """Return whether this rank must not write.

        Another job has taken the directory, even if it has ended since. Or this job has ended, or excluded the rank.
        """
        if (ticket := self._ticket) is None or self.was_lost:
            return self.was_lost
        (file, owner), began_s = ticket, time.monotonic()
        with contextlib.suppress(OSError):
            found = _owner_of(_read(file))
            if self._is_shared(found, owner):
                self._seen_s = began_s
            elif found is not None and found.pid:
                self.was_lost = True
            elif self._seen_s is not None:
                unseen_s = time.monotonic() - self._seen_s
                if unseen_s > SILENCE_S / 2 or (self._has_taken and unseen_s > REPAIR_S):
                    self.was_lost = True
                elif not self._has_taken:
                    return True  # unless the owner makes the file again
                elif not self._closed.is_set() and _create(file, owner):  # a user has deleted it
                    self._seen_s = began_s
        return self.was_lost

    @property
    def loss(self) -> str:
        """The beginning of a message about the lost claim."""
        return f"{self._option} {str(self._out)!r} was taken by another job while this one seemed to have ended"

    def check(self) -> None:
        """Raise an InputError if the claim is lost."""
        if self.is_lost():
            raise ArgumentError(f"{self.loss}.")

    def close(self, is_root: bool = False) -> None:
        """Stop renewing the claim. The rank that took it gives it up, or else ``is_root``, which has replaced that."""
        self._closed.set()
        if self._thread is not None:
            self._thread.join(PERIOD_S)  # with a limit, as the file system may hang
        if not (self._has_taken or is_root) and not self._created:
            return
        if not self._has_taken:
            self.exclude(range(self._rank))
        if self._kept_until_s is not None:
            time.sleep(max(self._kept_until_s - time.monotonic(), 0.0))
        with contextlib.suppress(OSError):
            needless = atomic_files.needless_writes(self._out)  # listed first, to spare the files of a later job
            if self._ticket is not None and not self.is_lost():
                for path in needless:
                    shutil.rmtree(path, ignore_errors=True)
                (file, owner), self._ticket = self._ticket, None
                if owner.excluded:  # their threads may have written since the status was deleted
                    status_files.end(file.parent)
                file.unlink()
                file.parent.rmdir()
        with contextlib.suppress(OSError):
            for parent in self._created:
                parent.rmdir()


def new_token() -> str:
    """Return a text that no other job has."""
    return uuid.uuid4().hex[:TOKEN_BYTES]


def _create(file: Path, owner: Owner) -> bool:
    """Create the file of a claim; return False if it exists."""
    for attempts_left in (2, 1, 0):
        try:
            file.parent.mkdir(parents=True, exist_ok=True)
            opened = file.open("xb")
            break
        except FileExistsError:
            if not file.parent.is_dir():
                raise
            return False
        except FileNotFoundError:  # a job that ends has removed the directory
            if not attempts_left:
                raise
    try:
        with opened:
            opened.write(msgspec.json.encode(owner) + b"\n")
    except OSError:  # a full disk
        file.unlink()
        raise
    return True


def _read(file: Path) -> bytes | None:
    """Return the present content of a file; None if there is none."""
    atomic_files.refresh(file.parent)
    try:
        return file.read_bytes()
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ESTALE):
            return None
        raise


def _owner_of(content: bytes | None) -> Owner | None:
    """Return the owner in the file of a claim. It is unknown if that job has not written its first line."""
    if content is None:
        return None
    try:
        owner = msgspec.json.decode(content.partition(b"\n")[0], type=Owner)
    except ValueError:
        return Owner()
    return owner if owner.token.isalnum() else Owner()


def _this_process(is_fault_tolerant: bool, token: str) -> Owner:
    host, pid, machine = os.uname().nodename, os.getpid(), ""
    with contextlib.suppress(OSError):  # a container has its own numbers, and /proc may hide those of other users
        boot, namespace = Path("/proc/sys/kernel/random/boot_id").read_text(), Path("/proc/self/ns/pid").readlink()
        if Path("/proc/self").readlink().name == str(pid):
            machine = f"{host} {boot.strip()} {namespace} {os.getuid()}"
    job = next(filter(None, map(os.environ.get, ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID"))), "")
    restarts = os.environ.get("SLURM_RESTART_COUNT", "")
    n_restarts = int(restarts) if job and restarts.isdecimal() else 0
    return Owner(token, host, pid, machine, _start_of(pid) or "", is_fault_tolerant, job, n_restarts)


def _is_same_process(other: Owner, own: Owner) -> bool:
    return (other.host, other.pid, other.machine, other.started) == (own.host, own.pid, own.machine, own.started)


def _start_of(pid: int) -> str | None:
    """Return when a process of this machine began; None if it has ended."""
    try:
        state, *fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError, ValueError:
        return None
    return None if state in b"ZX" else fields[18].decode()
