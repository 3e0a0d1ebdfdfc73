"""Mailbox order and the expiry of queued calls."""

from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._orbit_node.hosting.mailbox import Mailbox, Turn
from orbit_net.model import Failure


class Caller:
    """Waits until a time; ``answers`` are all that it got."""

    def __init__(self, name, until=inf):
        self.name, self.until = name, until
        self.wanted = True
        self.answers = []

    def answer(self, content, source=None):
        self.answers.append(content)


def box(*callers):
    """Return a mailbox in which they wait, the first one first."""
    mailbox = Mailbox(lambda turn: None)
    for caller in callers:
        mailbox.turns.append(Turn(None, caller, None))
    return mailbox


def names(mailbox, now):
    """Take all, and return who they were."""
    return "".join(turn.reply_to.name for turn in iter(lambda: mailbox.take(now), None))


def test_mailbox_serves_the_oldest_call_first():
    assert names(box(*map(Caller, "abcd")), 0) == "abcd"


def test_mailbox_keeps_its_order_after_a_missed_deadline():
    callers = [Caller("a", 5), Caller("b", 5), *map(Caller, "cde")]
    mailbox = box(*callers)
    assert mailbox.take(4).reply_to.name == "a"
    assert names(mailbox, 6) == "cde"
    assert [len(caller.answers) for caller in callers] == [0, 1, 0, 0, 0]
    assert isinstance(callers[1].answers[0], Failure)
    for caller in map(Caller, "fg"):
        mailbox.turns.append(Turn(None, caller, None))
    assert names(mailbox, 6) == "fg"


def test_mailbox_skips_a_cancelled_call_and_stays_fifo():
    gone = Caller("b")
    gone.wanted = False
    assert names(box(Caller("a"), gone, *map(Caller, "cd")), 0) == "acd"
    assert gone.answers == []


def test_mailbox_sweep_removes_expired_calls():
    mailbox = box(Caller("a", 5), Caller("b", 5), Caller("c"))
    mailbox.sweep(4)
    assert len(mailbox.turns) == 3
    mailbox.sweep(5)
    assert [turn.reply_to.name for turn in mailbox.turns] == ["c"]


STEPS = st.lists(st.one_of(st.floats(0, 10).map(lambda until: ("add", until)), st.sampled_from(["take", "sweep"])))


@pytest.mark.slow
@given(STEPS, st.lists(st.floats(0, 1)))
def test_every_mailbox_entry_is_run_or_rejected_exactly_once(steps, waits):
    mailbox, callers, turns, now = Mailbox(lambda turn: None), [], [], 0.0
    for step, wait in zip([*steps, *["take"] * len(steps)], [*waits, *[0.0] * 2 * len(steps)], strict=False):
        now += wait
        if step == "take":
            turn = mailbox.take(now)
            if turn is not None:
                assert turn.reply_to.until > now
                turns.append(turn.reply_to)
        elif step == "sweep":
            mailbox.sweep(now)
        else:
            callers.append(Caller("x", now + step[1]))
            mailbox.turns.append(Turn(None, callers[-1], None))
    mailbox.empty(Failure("the end"))
    assert [turns.count(caller) + len(caller.answers) for caller in callers] == [1] * len(callers)
