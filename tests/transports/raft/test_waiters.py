"""Pending proposals complete as soon as their outcome is certain."""

import pytest

from orbit_net._transports.raft.applying.waiters import PendingRequest, Waiters
from orbit_net._transports.raft.core.messages import Entry
from orbit_net.errors import OutcomeUnknown, ProposalDropped

pytestmark = pytest.mark.anyio


def waiting(*places):
    """Return waiters at ``(index, term)``, and all of them together."""
    waiters, each = Waiters(), []
    for index, term in places:
        each.append(PendingRequest())
        waiters.expect(each[-1], index, term)
    return waiters, each


async def test_commit_in_a_later_term_drops_pending_proposals_of_earlier_terms():
    """An entry of a later term before them shows that no leader to come has them (§5.4.3)."""
    waiters, (before, same, after) = waiting((5, 2), (6, 3), (7, 2))
    waiters.reached(4, 3)
    assert [waiter.done for waiter in (before, same, after)] == [True, False, True]
    for waiter in (before, after):
        with pytest.raises(ProposalDropped, match="later term"):
            await waiter.wait()
    waiters.done(Entry(3, 6), "result")
    assert await same.wait() == "result"
    assert len(waiters) == 0


async def test_proposal_keeps_waiting_while_earlier_entries_of_its_term_commit():
    waiters, (waiter,) = waiting((5, 2))
    for index in range(1, 5):
        waiters.reached(index, 2)
    assert not waiter.done


async def test_raft_snapshot_fails_covered_proposals_as_outcome_unknown_and_drops_stale_ones():
    waiters, (inside, behind, later) = waiting((5, 2), (9, 2), (10, 4))
    waiters.skip_to(8, 4)
    with pytest.raises(OutcomeUnknown):
        await inside.wait()
    with pytest.raises(ProposalDropped):
        await behind.wait()
    assert not later.done


@pytest.mark.parametrize(("committed", "error"), [((4, 4), ProposalDropped), ((6, 5), OutcomeUnknown)])
async def test_proposal_whose_index_is_reused_is_dropped_only_once_it_cannot_commit(committed, error):
    waiters, (former, _) = waiting((5, 2), (5, 4))
    assert not former.done
    waiters.reached(*committed)
    with pytest.raises(error):
        await former.wait()
