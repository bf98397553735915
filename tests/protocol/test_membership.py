"""Attempts, waits and meetings on the simulated network, beside ranks that freeze, lose their disk or are cut off."""

import math
import random

import pytest
from network import Network, Schedule, Stop, Transport

from goco_mpi.protocol.membership.attempts import Attempts
from goco_mpi.protocol.membership.disk_probes import Signs
from goco_mpi.protocol.membership.limits import Limit, Phase
from goco_mpi.protocol.membership.roster import RankReport, Roster, Standing
from goco_mpi.protocol.membership.verdicts import Decision, WaitRules

LIMIT, LOOK_S, LONG_S = Limit(4.0), 0.25, 30.0
pytestmark = pytest.mark.variants("all")


class EndError(Exception):
    """The rank was excluded, has ended the job, or is still waiting at the end of the run."""


class Disk:
    """The mount of a rank. A probe takes ``probe_s``, and one that begins in the ``outage`` ends after that."""

    def __init__(self, probe_s, outage=(0.0, 0.0), works=True):
        self.probe_s, self.outage, self.works, self.ends_s = probe_s, outage, works, []

    def signs(self, now, wanted_probe):
        if wanted_probe > len(self.ends_s):
            self.ends_s.append(self.probe_s + (self.outage[1] if self.outage[0] <= now < self.outage[1] else now))
        n_probes = sum(end_s <= now for end_s in self.ends_s)
        return Signs(n_probes=n_probes, disk_works=self.works and n_probes > 0, is_probing=n_probes < len(self.ends_s))


class Member(Transport):
    """A rank that works for some time, gathers a value in attempts, and meets the others."""

    describe = staticmethod(repr)

    def __init__(self, network, work_s=0.0, is_in_package=True, probe_s=0.0, steps_per_s=None, quiet_s=None, **disk):
        super().__init__(network)
        self.roster = Roster(self.rank, network.schedule.n_ranks)
        self.attempts = Attempts(self.roster, lambda ranks: True, {})
        self.work_s, self.is_in_package = work_s, is_in_package
        self.steps_per_s, self.quiet_s = steps_per_s, quiet_s
        self.parts, self.verdicts, self.decisions = set(), [], set()
        self.disk, self.decided_s = Disk(probe_s, **disk), 0.0

    def is_idle(self):
        return True

    def transfer(self):
        roster, now = self.roster, self.network.now
        roster.signs = self.disk.signs(now, roster.wanted_probe)._replace(is_in_package=self.is_in_package)
        roster.n_steps = None if self.steps_per_s is None or now >= self.work_s else int(now * self.steps_per_s)
        for parcel in (parcels := self.look()[2]):
            if isinstance(parcel.message, RankReport):
                roster.receive(parcel.sender, parcel.message)
            elif isinstance(parcel.message, list):
                self.parts.add((parcel.sender, *parcel.message))
            else:
                self.attempts.receive(parcel.sender, parcel.message)
        news = [(rank, one) for ranks, one in self.attempts.outbox for rank in sorted(ranks)] + roster.outbox
        self.attempts.outbox, roster.outbox = [], []
        for rank, message in news if self.rank not in roster.missing.absent else ():
            yield from self.send(rank, message, 1, is_synchronous=False)
        return bool(parcels)

    def wait(self, phase, is_over, needs=len):
        rules = WaitRules(self.roster, phase)
        while not is_over():
            began_s = self.network.now
            yield from self.progress(began_s + LOOK_S)
            if self.rank in self.roster.missing.absent or began_s > 2 * LONG_S:
                raise EndError
            if rules.count(self.network.now - began_s):
                rules.ask()
                decision, ranks = rules.verdict(LIMIT, False, needs, self.quiet_s)
                self.decisions.add(decision)
                if decision in (Decision.EXCLUDE, Decision.END_JOB):
                    self.verdicts.append((decision, ranks))
                    self.decided_s = self.network.now
                    if decision is Decision.END_JOB:
                        raise EndError
                    self.roster.lose(ranks)

    def gather(self):
        attempts = self.attempts
        own, on_time = attempts.current, set(range(self.roster.size)).difference(attempts.late)

        def is_left():
            return attempts.is_interrupted() or attempts.current != own

        def has_parts():
            awaited = {rank for rank in on_time if (rank, own) not in self.parts} - {self.rank}
            if (overdue := attempts.overdue(awaited, 0.0, None, LIMIT.seconds)) and attempts.can_give_up(overdue):
                attempts.give_up(overdue)
            return not awaited or is_left()

        if self.rank in on_time:
            attempts.outbox.append((on_time - {self.rank}, [own]))
        yield from self.wait(Phase.SET_UP, lambda: is_left() or (self.rank in on_time and has_parts()), lambda _: False)
        yield from self.wait(Phase.EVALUATION, lambda: is_left() or not attempts.confirm())
        if not is_left():
            attempts.end(sorted(on_time))

    def program(self, gathers):
        try:
            while self.network.now < self.work_s:
                yield from self.progress(self.work_s)
            while gathers and self.attempts.last is None:
                yield from self.gather()
            self.is_in_package = False  # as in any wait of a real rank
            self.roster.arrive()
            yield from self.wait(Phase.END, self.roster.may_pass)
        except EndError:
            pass


def run(schedule, gathers=False, of_first=None, of_rank=lambda rank: {}, **of_all):
    network = Network(schedule)
    members = [Member(network, **of_all | (of_first or of_rank(0)))]
    members += [Member(network, **of_all | of_rank(rank)) for rank in range(1, schedule.n_ranks)]
    network.run([member.program(gathers) for member in members])
    return members


def verdicts(members):
    return [verdict for member in members for verdict in member.verdicts]


@pytest.mark.medium
def test_all_remaining_ranks_end_in_the_same_attempt():
    kinds = set()
    for seed in range(150):
        rng = random.Random(seed)
        size = rng.randint(3, 5)
        stop = Stop(rng.randrange(size), rng.choice([LONG_S, rng.uniform(2.0, 5.0)]), rng.randint(1, 3 * size))
        members = run(Schedule(size, (stop,), seed=seed, late_messages=0.1, late_s=(0.05, 0.3)), gathers=True)
        first = members[stop.rank - 1]
        assert first.roster.agreed.absent | first.attempts.late.keys() <= {stop.rank}, seed
        for member in (one for one in members if one.rank not in first.roster.missing.absent):
            assert (member.attempts.last, member.roster.n_passed) == (first.attempts.last, 1), seed
        kinds.add((len(first.attempts.late), len(first.roster.agreed.absent)))
    assert kinds == {(0, 0), (0, 1), (1, 0), (1, 1)}


@pytest.mark.parametrize(
    ("of_first", "standing"),
    [
        ({}, None),
        ({"steps_per_s": 0.5}, None),
        ({"steps_per_s": 0}, Standing.STUCK_IN_ROUNDS),
        ({"probe_s": math.inf}, Standing.STUCK_ON_DISK),
        ({"probe_s": math.inf, "steps_per_s": 0, "is_in_package": False}, None),
    ],
)
def test_only_a_rank_that_is_stuck_in_the_package_is_excluded(of_first, standing):
    members = run(Schedule(3), of_first={"work_s": LONG_S, **of_first})
    assert verdicts(members) == ([(Decision.EXCLUDE, {0: standing})] if standing else [])
    assert (Decision.SAVE in members[1].decisions) == bool(of_first)


@pytest.mark.parametrize(
    ("size", "disk"),
    [
        (3, {"probe_s": 2 * LIMIT.seconds}),
        (8, {"probe_s": 1.5 * LIMIT.seconds}),
        (3, {"probe_s": math.inf}),
        (8, {"outage": (3.0, 20.0)}),
    ],
)
def test_a_disk_that_is_slow_for_all_is_awaited(size, disk):
    members = run(Schedule(size), of_first={"work_s": LONG_S}, **disk)
    assert [member.roster.n_passed for member in members] == [1] * size
    assert not verdicts(members)


@pytest.mark.parametrize(("size", "probe_s"), [(2, 3.0), (8, 3.0), (16, 6.0)])
def test_a_writer_on_a_loaded_disk_is_awaited_beside_any_number_of_ranks(size, probe_s):
    members = run(Schedule(size), of_first={"work_s": LONG_S, "probe_s": 4 * LIMIT.seconds}, probe_s=probe_s)
    assert not verdicts(members)


def n_probes(members):
    return sum(len(member.disk.ends_s) for member in members)


@pytest.mark.parametrize("size", [2, 8])
@pytest.mark.parametrize("awaited", ["one", "all but one", "fewer and fewer"])
def test_the_probes_of_a_healthy_job_do_not_grow_with_its_ranks(size, awaited):
    def of_rank(rank):
        parts = {"one": 1.0 if rank == 0 else 0.0, "all but one": min(rank, 1.0), "fewer and fewer": rank / (size - 1)}
        return {"work_s": 15.0 * parts[awaited]}

    assert 0 < n_probes(run(Schedule(size), of_rank=of_rank)) <= 15


def test_probes_become_rarer_in_a_long_wait():
    first, second = (n_probes(run(Schedule(2), of_first={"work_s": work_s})) for work_s in (LONG_S, 2 * LONG_S))
    assert 0 < second - first <= first / 2


@pytest.mark.parametrize(
    ("of_ranks", "stuck"),
    [
        ({}, {0}),
        ({1: {"probe_s": math.inf}, 2: {"works": False}}, {0}),
        ({1: {"work_s": LONG_S}, 2: {"work_s": LONG_S}}, {0}),
        ({3: {"work_s": LONG_S, "probe_s": math.inf}}, {0, 3}),
    ],
    ids=["alone", "bad witnesses", "beside busy ranks", "two ranks"],
)
def test_a_witness_finds_the_hung_disks_within_twice_the_limit(of_ranks, stuck):
    hung = {"work_s": LONG_S, "probe_s": math.inf}
    members = run(Schedule(5), of_first=hung, of_rank=lambda rank: of_ranks.get(rank, {}))
    assert members[-1].roster.agreed.absent == stuck
    assert {standing for _, ranks in verdicts(members) for standing in ranks.values()} == {Standing.STUCK_ON_DISK}
    assert max(member.decided_s for member in members) < 2 * LIMIT.seconds


def test_a_disk_that_hangs_late_in_a_wait_is_found():
    members = run(Schedule(3), of_first={"work_s": 2 * LONG_S, "outage": (LONG_S, math.inf)})
    assert verdicts(members) == [(Decision.EXCLUDE, {0: Standing.STUCK_ON_DISK})]


@pytest.mark.parametrize(
    ("size", "cut", "quiet_s"), [(3, {0}, None), (3, {2}, 0.0), (5, {0, 3}, 0.0), (4, {1, 3}, 0.0)]
)
def test_ranks_that_are_cut_off_decide_nothing(size, cut, quiet_s):
    def delay(sender, receiver, message):
        return math.inf if (sender in cut) != (receiver in cut) else 0.0

    for member in run(Schedule(size, delay=delay), quiet_s=quiet_s):
        if member.rank in cut:
            assert member.decisions == {Decision.WAIT, Decision.WAIT_IN_MINORITY}
        else:
            assert member.roster.agreed.absent == cut


def test_a_minority_ends_the_job_if_the_disk_shows_no_life():
    stops = Stop(0, 3 * LONG_S, at_s=0.0), Stop(2, 3 * LONG_S, at_s=0.0)
    members = run(Schedule(3, stops), quiet_s=LONG_S)
    assert verdicts(members) == [(Decision.END_JOB, {0: Standing.SILENT, 2: Standing.SILENT})]


@pytest.mark.parametrize(
    ("worked_s", "waited_s", "silent_s", "limit_s", "is_overdue"),
    [
        (1, 4, 4, math.inf, False),
        (1, 6, 0, math.inf, True),
        (1, 0, 6, math.inf, True),
        (300, 290, 50, math.inf, False),
        (300, 310, 0, math.inf, True),
        (300, 61, 61, math.inf, True),
        (300, 11, 11, 20, True),
        (None, 600, 14, math.inf, False),
        (None, 0, 16, math.inf, True),
    ],
)
def test_the_wait_is_as_long_as_the_work_that_would_be_lost(worked_s, waited_s, silent_s, limit_s, is_overdue):
    roster = Roster(0, 3)
    roster.waited(0.0)
    roster.waited(silent_s)
    roster.begin_wait()
    overdue = Attempts(roster, lambda ranks: True, {}).overdue({1}, waited_s, worked_s, limit_s)
    assert overdue == ({1} if is_overdue else set())


def test_a_minority_gives_up_on_no_rank():
    roster = Roster(1, 5)
    attempts = Attempts(roster, lambda ranks: True, {})
    assert attempts.can_give_up({0, 3})
    roster.waited(0.0)
    roster.waited(LIMIT.seconds)
    assert not attempts.can_give_up({0, 3})


def test_a_silent_rank_does_not_make_excluded_ones_needed():
    roster = Roster(1, 5)
    roster.lose({0, 3})
    roster.waited(0.0)
    roster.waited(1.0)
    attempts = Attempts(roster, lambda ranks: True, {})
    assert attempts.can_give_up({0, 3})
    assert not attempts.can_give_up({0, 2, 3})


@pytest.mark.parametrize(("rank", "n_limits"), [(0, 1), (1, 10)])
def test_the_second_half_leaves_the_first_time_to_finish(rank, n_limits):
    rules = WaitRules(Roster(rank, 2), Phase.SET_UP)
    while rules.verdict(LIMIT, False, len, None).decision is not Decision.END_JOB:
        rules.count(LOOK_S)
        rules.ask()
    assert rules.waited_s // LIMIT.seconds == n_limits
