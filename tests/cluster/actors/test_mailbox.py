"""Who is next in a mailbox, and that nobody in it is forgotten. Time is a number here."""

from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._cluster.actors.mailbox import Mailbox, Turn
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
    mailbox = Mailbox()
    for caller in callers:
        mailbox.turns.append(Turn(None, caller, None))
    return mailbox


def names(mailbox, now):
    """Take all, and return who they were."""
    return "".join(turn.reply_to.name for turn in iter(lambda: mailbox.take(now), None))


def test_oldest_first():
    """As long as everybody gets a turn in time."""
    assert names(box(*map(Caller, "abcd")), 0) == "abcd"


def test_newest_first_after_somebody_was_too_late():
    """Until nobody waits any more; whoever was too late is told, and may ask elsewhere."""
    callers = [Caller("a", 5), Caller("b", 5), *map(Caller, "cde")]
    mailbox = box(*callers)
    assert mailbox.take(4).reply_to.name == "a"
    assert names(mailbox, 6) == "edc"
    assert [len(caller.answers) for caller in callers] == [0, 1, 0, 0, 0]
    assert isinstance(callers[1].answers[0], Failure)
    for caller in map(Caller, "fg"):
        mailbox.turns.append(Turn(None, caller, None))
    assert names(mailbox, 6) == "fg"


def test_who_has_given_up_makes_no_hurry():
    """A cancelled caller is passed over, and the order stays."""
    gone = Caller("b")
    gone.wanted = False
    assert names(box(Caller("a"), gone, *map(Caller, "cd")), 0) == "acd"
    assert gone.answers == []


def test_those_who_do_not_wait_any_more_make_room():
    """The oldest are taken out without a turn."""
    mailbox = box(Caller("a", 5), Caller("b", 5), Caller("c"))
    mailbox.sweep(4)
    assert len(mailbox.turns) == 3
    mailbox.sweep(5)
    assert [turn.reply_to.name for turn in mailbox.turns] == ["c"]


STEPS = st.lists(st.one_of(st.floats(0, 10).map(lambda until: ("add", until)), st.sampled_from(["take", "sweep"])))


@pytest.mark.slow
@given(STEPS, st.lists(st.floats(0, 1)))
def test_everybody_has_a_turn_or_an_answer_exactly_once(steps, waits):
    """Whatever comes in whatever order, and nobody has a turn who does not wait any more."""
    mailbox, callers, turns, now = Mailbox(), [], [], 0.0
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
