"""The channels with a model of the network: the newest vector is never lost, and no buffer is changed while in use."""

import math

import numpy as np
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from goco_mpi.core.exchange.channels import ReceiveChannel, SendChannel
from goco_mpi.core.exchange.messages import (
    HEADER_SIZE,
    N_TIMING_FIELDS,
    RUNNING,
    SendBuffer,
    SendBufferPool,
    SenderStatus,
)

N_PARAMS = 3
N_VALUES = 2

LAST = SenderStatus(finished=True)
STATUSES = st.sampled_from(
    [
        RUNNING,
        RUNNING,
        RUNNING,
        SenderStatus(diverged=True),
        SenderStatus(n_failed=2, checkpoint_id=3, stop_round=70),
        LAST,
        SenderStatus(finished=True, stopped=True),
    ]
)


class FakeLink:
    """A replacement for MPI that stores every buffer of a transfer, and a copy of its content at the start."""

    def __init__(self, n_values: int = 0) -> None:
        self.memory = np.zeros((2, HEADER_SIZE + n_values + N_PARAMS))
        self.buffers: list[np.ndarray] = []
        self.contents: list[np.ndarray] = []

    def send(self, message: SendBuffer) -> object:
        return self._start(message.data)

    def receive(self, index: int) -> object:
        return self._start(self.memory[index])

    def _start(self, buffer: np.ndarray) -> object:
        self.buffers.append(buffer)
        self.contents.append(buffer.copy())
        return object()

    @property
    def rounds(self) -> list[int]:
        return [int(content[0]) for content in self.contents]


def fill(pool: SendBufferPool, round_: int, status: SenderStatus = RUNNING) -> SendBuffer:
    """Return a message in which all numbers except the status are its round."""
    message = pool.free_buffer()
    message.write_header(round_, round_, round_, status)
    message.values[:] = round_
    message.params[:] = round_
    return message


class SendingRank(RuleBasedStateMachine):
    """One rank that sends vectors to several neighbours. The sends complete in any order."""

    @initialize(degree=st.integers(1, 4), n_values=st.sampled_from([0, N_VALUES]))
    def start(self, degree: int, n_values: int) -> None:
        self.pool = SendBufferPool(N_PARAMS, n_values)
        self.own: SendBuffer | None = None  # the rank mixes its last message
        self.links = [FakeLink() for _ in range(degree)]
        self.channels = [SendChannel(link.send) for link in self.links]
        self.completed = [0] * degree
        self.messages: list[SendBuffer] = []  # every buffer that the pool has returned, once each
        self.statuses: list[SenderStatus] = []  # of each round

    def buffers_in_progress(self) -> list[np.ndarray]:
        pairs = zip(self.channels, self.links, strict=True)
        return [link.buffers[-1] for channel, link in pairs if channel.request is not None]

    @rule(status=STATUSES)
    def send(self, status: SenderStatus) -> None:
        if self.own is not None:
            self.own.users -= 1
        before = [buffer.copy() for buffer in self.buffers_in_progress()]
        message = fill(self.pool, len(self.statuses), status)
        self.statuses.append(status)
        for buffer, content in zip(self.buffers_in_progress(), before, strict=True):
            assert not np.shares_memory(buffer, message.data)
            np.testing.assert_array_equal(buffer, content)
        self.own = message
        message.users += 1
        self.remember(message)
        for channel in self.channels:
            channel.send(message)

    def remember(self, message: SendBuffer) -> None:
        if not any(message is known for known in self.messages):
            self.messages.append(message)

    @precondition(lambda self: self.own is not None)
    @rule()
    def overwrite_a_free_buffer(self) -> None:
        """Change a free buffer, which is not in progress, not waiting, and not the rank's own message."""
        free = self.pool.free_buffer()
        assert free is not self.own
        assert not any(np.shares_memory(buffer, free.data) for buffer in self.buffers_in_progress())
        # If a channel still used the buffer, it would send these numbers.
        free.data[:N_TIMING_FIELDS] = free.data[HEADER_SIZE:] = -1.0
        self.remember(free)

    @precondition(lambda self: any(channel.request is not None for channel in self.channels))
    @rule(data=st.data())
    def complete(self, data: st.DataObject) -> None:
        busy = [i for i, channel in enumerate(self.channels) if channel.request is not None]
        place = data.draw(st.sampled_from(busy))
        self.completed[place] += 1
        self.channels[place].complete()

    @invariant()
    def at_most_one_send_is_in_progress(self) -> None:
        for channel, link, completed in zip(self.channels, self.links, self.completed, strict=True):
            in_progress = len(link.buffers) - completed
            assert in_progress in (0, 1)
            assert (in_progress == 0) == (channel.request is None)
            assert channel.n_sent == len(link.buffers)

    @invariant()
    def a_buffer_in_progress_holds_what_was_sent(self) -> None:
        for channel, link in zip(self.channels, self.links, strict=True):
            if channel.request is not None:
                np.testing.assert_array_equal(link.buffers[-1], link.contents[-1])

    @invariant()
    def every_message_was_sent_or_superseded_or_waits(self) -> None:
        for channel in self.channels:
            assert channel.n_sent + channel.n_superseded + channel.full == len(self.statuses)

    @invariant()
    def memory_is_bounded(self) -> None:
        # One buffer in progress to every neighbour, the newest waiting message, and one to fill.
        assert len(self.messages) <= len(self.channels) + 2

    def teardown(self) -> None:
        """Complete all sends: the newest message must be the last one, and rounds must increase."""
        if not hasattr(self, "channels"):
            return
        newest = len(self.statuses) - 1
        for channel, link in zip(self.channels, self.links, strict=True):
            while channel.request is not None:
                np.testing.assert_array_equal(link.buffers[-1], link.contents[-1])
                channel.complete()
            assert link.rounds == sorted(set(link.rounds))
            assert link.rounds[-1:] == ([newest] if newest >= 0 else [])
            for round_, content in zip(link.rounds, link.contents, strict=True):
                assert (content[:N_TIMING_FIELDS] == round_).all()
                assert SenderStatus.from_numbers(content[N_TIMING_FIELDS:HEADER_SIZE]) == self.statuses[round_]
                assert (content[HEADER_SIZE:] == round_).all()
        if self.own is not None:
            assert (self.own.params == newest).all()
            self.own.users -= 1
        assert all(message.users == 0 for message in self.messages)


class ReceivingRank(RuleBasedStateMachine):
    """A channel that receives the messages of one neighbour. A script loses some of them."""

    @initialize(n_values=st.sampled_from([0, N_VALUES]))
    def start(self, n_values: int) -> None:
        self.link = FakeLink(n_values)
        self.channel = ReceiveChannel(self.link.memory, self.link.receive, n_values)
        self.n_values = n_values
        self.round = 0
        self.n_arrived = 0
        self.kept: int | None = None
        self.kept_status = RUNNING
        self.finished = False

    @precondition(lambda self: not self.finished)
    @rule(step=st.integers(0, 3), lost=st.booleans(), status=STATUSES)
    def arrive(self, step: int, lost: bool, status: SenderStatus) -> None:
        self.round += step
        self.n_arrived += 1
        self.finished = status.finished
        asked: list[int] = []

        def arrives(round_: int) -> bool:
            asked.append(round_)
            return not lost

        # The network may write into the posted buffer at any time.
        values = [-float(self.n_arrived)] * self.n_values
        vector = [self._payload(self.n_arrived)] * N_PARAMS
        self.link.buffers[-1][:] = [self.round, self.n_arrived, 0.25 * self.n_arrived, *status, *values, *vector]
        self.check_vector()  # the channel's vector is unchanged until `complete`
        if not lost:
            self.kept, self.kept_round, self.kept_status = self.n_arrived, self.round, status
        self.channel.complete(arrives)
        assert asked == [self.round]
        assert self.channel.status == status
        assert self.channel.work_s == 0.25 * self.n_arrived
        # Also for a message that a script loses, as only its vector is lost.
        assert self.channel.values.tolist() == values
        self.channel.post()

    @precondition(lambda self: self.finished)
    @rule()
    def stay_silent(self) -> None:
        """Do nothing after the last message; the invariants still hold."""

    @staticmethod
    def _payload(serial: int) -> float:
        return serial + 0.5

    @invariant()
    def check_vector(self) -> None:
        channel = self.channel
        if self.kept is None:
            assert channel.vector is None
            assert (channel.vector_round, channel.vector_step) == (-1, -1)
        else:
            assert channel.vector is not None
            assert channel.vector.tolist() == [self._payload(self.kept)] * N_PARAMS
            assert (channel.vector_round, channel.vector_step) == (self.kept_round, self.kept)
        assert channel.vector_status == self.kept_status

    @invariant()
    def messages_are_counted(self) -> None:
        assert self.channel.n_received == self.n_arrived
        assert self.channel.newest_round == (self.round if self.n_arrived else -1)

    @invariant()
    def a_finished_neighbour_has_delivered_every_round(self) -> None:
        assert self.channel.delivered_round == (math.inf if self.finished else self.channel.newest_round)

    @invariant()
    def the_posted_buffer_does_not_hold_the_vector(self) -> None:
        if self.channel.vector is not None and self.channel.request is not None:
            assert not np.shares_memory(self.link.buffers[-1], self.channel.vector)

    @invariant()
    def one_receive_is_posted_until_the_last_message(self) -> None:
        assert len(self.link.buffers) == self.n_arrived + (not self.finished)
        assert (self.channel.request is None) == self.finished


STEPS = settings(max_examples=60, stateful_step_count=40, deadline=None)
TestSendingRank = SendingRank.TestCase
TestSendingRank.settings = STEPS
TestReceivingRank = ReceivingRank.TestCase
TestReceivingRank.settings = STEPS


def test_a_slow_receiver_gets_the_first_and_the_last_message() -> None:
    pool, link = SendBufferPool(N_PARAMS), FakeLink()
    channel = SendChannel(link.send)
    for round_ in range(100):
        channel.send(fill(pool, round_))
        assert channel.full == (round_ > 0)
    channel.complete()
    channel.complete()
    assert link.rounds == [0, 99]
    assert (channel.n_sent, channel.n_superseded, channel.request) == (2, 98, None)


def test_completing_an_idle_channel_is_an_error() -> None:
    with pytest.raises(AssertionError):
        SendChannel(FakeLink().send).complete()


def arrive(
    link: FakeLink,
    channel: ReceiveChannel,
    round_: int,
    step: int,
    status: SenderStatus = RUNNING,
    lost: bool = False,
) -> None:
    """Deliver a message whose vector contains its step."""
    link.buffers[-1][:] = [round_, step, 0.5, *status, *[step] * N_PARAMS]
    channel.complete(lambda _: not lost)
    channel.post()


def kept(channel: ReceiveChannel) -> tuple[int, int]:
    """Return round and step of the channel's vector, after a check of its content."""
    assert channel.vector is not None
    assert channel.vector.tolist() == [channel.vector_step] * N_PARAMS
    return channel.vector_round, channel.vector_step


@pytest.fixture
def link() -> FakeLink:
    return FakeLink()


@pytest.fixture
def channel(link: FakeLink) -> ReceiveChannel:
    return ReceiveChannel(link.memory, link.receive)


def test_an_older_message_does_not_replace_a_newer_one(link: FakeLink, channel: ReceiveChannel) -> None:
    for step, (round_, expected) in enumerate([(5, (5, 0)), (3, (5, 0)), (4, (5, 0)), (6, (6, 3)), (5, (6, 3))]):
        arrive(link, channel, round_, step)
        assert kept(channel) == expected
        assert channel.newest_round == channel.delivered_round == expected[0]
    assert channel.n_received == 5


def test_the_later_of_two_messages_of_one_round_is_kept(link: FakeLink, channel: ReceiveChannel) -> None:
    # A rank that exchanges vectors during its gradient sends more than one in a round.
    for step, (round_, expected) in enumerate(
        [(2, (2, 0)), (2, (2, 1)), (2, (2, 2)), (1, (2, 2)), (3, (3, 4)), (3, (3, 5))]
    ):
        arrive(link, channel, round_, step)
        assert kept(channel) == expected
    assert channel.newest_round == 3


def test_a_message_lost_by_script_counts_but_is_not_kept(link: FakeLink, channel: ReceiveChannel) -> None:
    arrive(link, channel, 2, 0)
    arrive(link, channel, 2, 1, lost=True)
    assert kept(channel) == (2, 0)
    arrive(link, channel, 7, 2, lost=True)
    assert kept(channel) == (2, 0)
    assert (
        channel.delivered_round == channel.newest_round == 7
    )  # the rank does not wait for the message, as it has arrived
    arrive(link, channel, 6, 3)
    assert kept(channel) == (6, 3)  # newer than the channel's vector, but older than the newest message
    assert channel.newest_round == 7


def test_after_the_last_message_no_receive_is_posted(link: FakeLink, channel: ReceiveChannel) -> None:
    assert channel.delivered_round == -1.0
    arrive(link, channel, 4, 0)
    assert channel.delivered_round == 4.0
    arrive(link, channel, 5, 1, SenderStatus(finished=True, stopped=True))
    assert channel.delivered_round == math.inf
    assert (channel.newest_round, kept(channel)) == (5, (5, 1))
    assert channel.request is None


def test_the_parts_of_a_message_do_not_overlap() -> None:
    message = SendBuffer(N_PARAMS, N_VALUES)
    status = SenderStatus(stopped=True, n_failed=4, checkpoint_id=5, stop_round=6, pace_s=0.5)
    message.write_header(1, 2, 3.0, status)
    message.values[:] = [7.0, 8.0]
    message.params[:] = [9.0, 10.0, 11.0]
    assert message.data.tolist() == [1.0, 2.0, 3.0, 0.0, 0.0, 1.0, 4.0, 5.0, 6.0, 0.5, 7.0, 8.0, 9.0, 10.0, 11.0]
    assert SendBuffer(N_PARAMS).values.size == 0
    # The receiver reads the same numbers.
    link = FakeLink(N_VALUES)
    channel = ReceiveChannel(link.memory, link.receive, N_VALUES)
    link.buffers[-1][:] = message.data
    channel.complete()
    assert channel.values.tolist() == [7.0, 8.0]
    assert (channel.newest_round, channel.vector_step, channel.work_s, channel.status) == (1, 2, 3.0, status)
    assert channel.vector is not None
    assert channel.vector.tolist() == [9.0, 10.0, 11.0]


def test_a_last_message_lost_by_script_still_ends_the_channel(link: FakeLink, channel: ReceiveChannel) -> None:
    last = SenderStatus(finished=True, diverged=True)
    arrive(link, channel, 1, 1)
    arrive(link, channel, 2, 2, last, lost=True)
    assert kept(channel) == (1, 1)
    assert (channel.newest_round, channel.status) == (2, last)
    assert len(link.buffers) == 2  # the first receive, and the one after round 1; none after the last message


def test_a_checkpoint_excludes_messages_that_came_with_it_or_later(link: FakeLink, channel: ReceiveChannel) -> None:
    assert channel.state_dict(before_checkpoint=4) is not None
    arrive(link, channel, 7, 6, SenderStatus(checkpoint_id=3))
    state = channel.state_dict(before_checkpoint=4)
    assert state is not None
    assert (state["newest_round"], state["vector_round"], state["vector_step"]) == (7, 7, 6)
    other_link = FakeLink()
    other = ReceiveChannel(other_link.memory, other_link.receive)
    other.load_state_dict(state)
    assert kept(other) == (7, 6)
    assert (other.newest_round, other.delivered_round, other.work_s) == (7, 7.0, 0.5)
    # After a later message without its vector, the old vector belongs to the checkpoint, but not the later round.
    arrive(link, channel, 8, 7, SenderStatus(checkpoint_id=4), lost=True)
    state = channel.state_dict(before_checkpoint=4)
    assert state is not None
    assert (state["newest_round"], state["vector_round"]) == (7, 7)
    arrive(link, channel, 9, 8, SenderStatus(checkpoint_id=4))
    assert channel.state_dict(before_checkpoint=4) is None
    assert channel.state_dict(before_checkpoint=5) is not None
    assert not channel.status.finished


def test_the_vector_keeps_the_status_that_it_came_with(link: FakeLink, channel: ReceiveChannel) -> None:
    arrive(link, channel, 3, 3, SenderStatus(n_failed=2, stopped=True))
    arrive(link, channel, 4, 4, SenderStatus(n_failed=3), lost=True)
    assert channel.vector_status == SenderStatus(n_failed=2, stopped=True)
    assert channel.status == SenderStatus(n_failed=3)


def test_a_closed_send_channel_keeps_only_the_buffer_in_progress() -> None:
    link, pool = FakeLink(), SendBufferPool(N_PARAMS)
    channel = SendChannel(link.send)
    first = fill(pool, 0)
    channel.send(first)
    second = fill(pool, 1)
    channel.send(second)
    channel.close()
    assert (channel.request, channel.full, channel.closed) == (None, False, True)
    assert (first.users, second.users) == (1, 0)
    assert pool.free_buffer() is second


def test_a_closed_receive_channel_drops_its_vector(link: FakeLink, channel: ReceiveChannel) -> None:
    arrive(link, channel, 3, 3)
    assert channel.vector is not None
    channel.close()
    assert (channel.vector, channel.request, channel.delivered_round) == (None, None, math.inf)
