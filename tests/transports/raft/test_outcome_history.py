"""What a node retains of the outcomes of ``apply``, and how it collects those of the voters."""

import pytest

from orbit_net._transports.raft.core.outcome_history import OutcomeHistory, OutcomeRecord
from orbit_net._transports.raft.core.outcome_survey import OutcomeSurvey
from orbit_net._transports.raft.core.outcomes import SURVEY, OutcomeReport

pytestmark = pytest.mark.once

VOTERS = {"a", "b", "c"}


def loaded(record):
    history = OutcomeHistory("a")
    history.load(record)
    return history


def test_record_has_the_same_outcomes_after_a_restart():
    history = OutcomeHistory("a")
    history.known_from = 5
    history.record(3)
    history.record(6)
    history.record(6)
    history.record_result(7, '"paid"')
    history.advance(8)
    record = history.to_record(0, 0)
    assert record == OutcomeRecord(0, 8, [6], [3], [(5, 8)], [(7, '"paid"')])
    again = loaded(record)
    again.record_result(7, '"another result"')
    assert again.to_record(0, 0) == record
    assert again.earlier_result(7) == '"paid"'
    assert [index for index in range(1, 10) if again.has_succeeded(index)] == [1, 2, 4, 5, 7, 8]


def test_record_omits_what_a_snapshot_has_replaced():
    history = loaded(OutcomeRecord(0, 9, [2, 8], [3], [(1, 4), (6, 9)], [(4, "1"), (9, "2")]))
    history.forget(3)
    history.forget(2)
    assert history.to_record(5, 5) == OutcomeRecord(5, 9, [8], [], [(6, 9)], [(9, "2")])


def test_oldest_results_make_room_for_new_ones():
    history = OutcomeHistory("a")
    for index in (1, 2, 3):
        history.record_result(index, "x" * 400_000)
    assert [index for index, _ in history.to_record(0, 0).results] == [2, 3]


def test_success_overrules_an_exception_that_is_not_first_hand_here():
    history = loaded(OutcomeRecord(0, 5, [2], [3]))
    history.bind([4, 6])
    history.unbind(2)
    history.record_success(3)
    history.record_success(4)
    assert [index for index in range(1, 8) if history.is_binding(index)] == [6]
    assert history.has_succeeded(3)


def test_report_has_only_the_first_hand_range_of_its_entry():
    history = loaded(OutcomeRecord(0, 9, [2, 7], [5], [(1, 3), (6, 9)]))
    assert history.report(2, 0) == OutcomeReport("a", 2, 3, 1, frozenset({2}))
    assert history.report(5, 0) == OutcomeReport("a", 5, 9, 6, frozenset({5, 7}))
    assert history.report(SURVEY, 0).raised == {2, 7}


def test_survey_waits_for_the_leader_and_a_majority():
    survey = OutcomeSurvey("a", 10, 0)
    assert [query.target for query in survey.queries(VOTERS, 0)] == ["b", "c"]
    assert survey.queries(VOTERS, 0.1) == []
    assert not survey.is_complete(VOTERS, "a", 1)
    survey.receive(OutcomeReport("b", SURVEY, 9, 4, frozenset({3, 5})))
    assert (survey.raised, survey.last) == ({5}, 9)
    assert survey.is_complete(VOTERS, "b", 1)
    assert not survey.is_complete(VOTERS, "c", 1)
    assert survey.is_complete(VOTERS, "c", 10)


def test_survey_does_not_wait_for_unreachable_voters():
    survey = OutcomeSurvey("a", 10, 0)
    survey.report_unreachable("b")
    survey.report_unreachable("c")
    assert survey.is_complete(VOTERS, None, 1)
