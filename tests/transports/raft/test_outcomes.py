"""The sans-IO check of whether an exception of ``apply`` is a command's result."""

import pytest

from orbit_net._transports.raft.core.outcome_history import OutcomeHistory
from orbit_net._transports.raft.core.outcomes import Conflict, OutcomeCheck, Verdict

VOTERS = frozenset("abc")
TIMEOUT = 2.0


def report(node, index, *, raised=(), known_from=1, applied=100):
    history = OutcomeHistory(node)
    history.known_from = known_from
    for each in raised:
        history.record(each)
    return history.report(index, applied)


def checking(index=5):
    check = OutcomeCheck("a", TIMEOUT)
    check.start(index, VOTERS, 0.0)
    return check


def asked(check, now, leader="a"):
    return [(query.target, query.index) for query in check.queries(VOTERS, leader, now)]


def test_one_success_is_a_conflict_although_another_voter_has_raised():
    check = checking()
    check.receive(report("b", 5, raised=[5]))
    assert check.verdict("a", 0.1) is Verdict.PENDING
    check.receive(report("c", 5))
    assert check.conflict == Conflict(5, "c")
    assert check.verdict("a", 10.0) is Verdict.PENDING


def test_conflict_of_an_earlier_run_holds_for_its_entry_alone():
    check = OutcomeCheck("a", TIMEOUT)
    check.earlier = Conflict(5, "c")
    check.start(4, VOTERS, 0.0)
    assert check.verdict("a", 10.0) is Verdict.UNCONFIRMED
    check.start(5, VOTERS, 10.0)
    assert check.verdict("a", 20.0) is Verdict.PENDING
    assert check.conflict == Conflict(5, "c")


def test_replayed_entry_and_new_log_are_no_evidence():
    check = checking()
    check.receive(report("b", 5, known_from=6))
    check.receive(report("c", 5, known_from=None))
    assert check.verdict("a", 0.1) is Verdict.UNCONFIRMED
    assert not check.is_active


def test_voter_reports_only_once_it_has_reached_the_entry():
    assert report("b", 5, applied=4) is None
    assert report("b", 5, applied=4, raised=[5]).raised == {5}


def test_one_report_settles_later_exceptions_without_a_query():
    check = checking()
    for peer in "bc":
        check.receive(report(peer, 5, raised=[5, 7]))
    assert check.verdict("a", 0.1) is Verdict.CONFIRMED
    check.start(7, VOTERS, 0.1)
    assert check.verdict("a", 0.1) is Verdict.CONFIRMED


def test_silent_voter_delays_only_the_first_exception_unless_it_is_the_leader():
    check = checking()
    assert asked(check, 0.0) == [("b", 5), ("c", 5)]
    check.receive(report("b", 5, raised=[5, 7]))
    assert asked(check, 0.1) == []
    assert asked(check, 1.0) == [("c", 5)]
    assert check.verdict("a", TIMEOUT) is Verdict.CONFIRMED
    check.start(7, VOTERS, TIMEOUT)
    assert check.verdict("c", TIMEOUT) is Verdict.PENDING
    assert check.verdict("a", TIMEOUT) is Verdict.CONFIRMED


def test_late_success_is_a_conflict_only_if_no_voter_has_confirmed_the_exception():
    alone, confirmed = checking(), checking()
    confirmed.receive(report("b", 5, raised=[5]))
    for check in (alone, confirmed):
        check.verdict("a", TIMEOUT)
    assert (asked(alone, TIMEOUT), asked(confirmed, TIMEOUT)) == ([("b", 5), ("c", 5)], [])
    for check in (alone, confirmed):
        check.receive(report("c", 5))
    assert (alone.conflict, confirmed.conflict) == (Conflict(5, "c", was_skipped=True), None)


@pytest.mark.slow
def test_exceptions_that_are_evicted_or_exceed_a_report_are_not_taken_for_successes():
    many = range(1, 100_002)
    for index in (1, 5_000):
        found = report("b", index, raised=many, applied=200_000)
        assert all(each in found.raised for each in range(max(index, found.known_from), found.last + 1))
        assert found.last >= index


def test_unreachable_voter_is_not_awaited_and_a_report_on_other_entries_settles_nothing():
    check = checking()
    check.report_unreachable("c")
    check.receive(report("b", 6))
    assert check.verdict("a", 0.1) is Verdict.PENDING
    check.receive(report("b", 5, raised=[5]))
    assert check.verdict("a", 0.1) is Verdict.CONFIRMED
