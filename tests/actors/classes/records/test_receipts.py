"""The rules by which a call applies at most once, whatever the clocks show."""

import json
from random import Random
from types import SimpleNamespace

import pytest

from orbit_net._actors.classes.header import Header, read_header
from orbit_net._actors.classes.records.receipts import Receipts, read_receipts
from orbit_net._transports.streams.failure import classes_of, refusal
from orbit_net._transports.streams.reply_to import SAVE_IN_DOUBT
from orbit_net.model import InvocationValue

NOW = 10**12
MINUTE, HOUR, YEAR = 60_000, 3_600_000, 365 * 86_400_000
SAME_CALL = SimpleNamespace(request="", digests="", matches=lambda *_: True)


def saved(receipts, header, result="1", now=NOW):
    return receipts.with_success(header, SAME_CALL if header.key else None, result, now)


def outcome(receipts, header, now=NOW):
    return receipts.earlier_outcome(header, SAME_CALL if header.key else None, now)


def reloaded(receipts):
    return read_receipts(json.loads(f"{{{receipts.fields()[1:]}}}"))


def retry(slot, sequence, sent, **more):
    return Header(slot, sequence, sent, repeated=True, **more)


def test_actor_deduplication_replays_a_callers_last_result_and_rejects_older_calls():
    receipts = saved(Receipts(), Header("a", 5, NOW))
    assert outcome(receipts, retry("a", 5, NOW)) == InvocationValue("1")
    assert outcome(receipts, retry("a", 6, NOW)) is None
    assert outcome(receipts, Header("a", 4, NOW)).platform == SAVE_IN_DOUBT
    failed = reloaded(receipts.with_failure(retry("a", 6, NOW), refusal("no", classes="shop:Declined"), NOW))
    failure = outcome(failed, Header("a", 6, NOW))
    assert (failure.description, classes_of(failure)) == ("no", "shop:Declined")


def test_retried_actor_call_has_unknown_outcome_if_its_deduplication_record_was_evicted():
    receipts = Receipts()
    for number in range(257):
        receipts = saved(receipts, Header(str(number), 1, NOW))
    assert outcome(receipts, retry("0", 1, NOW)).platform == SAVE_IN_DOUBT
    assert outcome(receipts, Header("new", 1, NOW)) is None
    large = saved(Receipts(), Header("a", 1, NOW), "1" * 20_000)
    assert "too large" in outcome(large, retry("a", 1, NOW)).description


@pytest.mark.parametrize("text", ["a", '"\\\n\0', "é\ud800"])
def test_deduplication_records_round_trip_keys_and_results_with_special_characters(text):
    receipts = saved(Receipts(), Header(text, 1, NOW, key=text), json.dumps(text))
    assert reloaded(receipts) == receipts
    assert json.loads(outcome(reloaded(receipts), Header(key=text)).value) == text
    assert read_header(Header(text, 1, NOW).text()) == Header(text, 1, NOW)


def test_deduplicated_call_result_size_limit_counts_utf8_bytes():
    fits, too_large = (saved(Receipts(), Header(key="k"), f'"{"é" * count}"') for count in (8_000, 8_200))
    assert json.loads(outcome(reloaded(fits), Header(key="k")).value) == "é" * 8_000
    assert "too large" in outcome(too_large, Header(key="k")).description


def test_deduplication_records_evict_large_results_before_their_idempotency_keys():
    receipts, result = Receipts(), json.dumps("x" * 10_000)
    for number in range(50):
        receipts = saved(receipts, Header(key=str(number)), result)
    assert len(receipts.fields()) < 129 * 1_024
    assert "was applied" in outcome(receipts, Header(key="0")).description
    assert outcome(receipts, Header(key="40")) == InvocationValue(result)


@pytest.mark.parametrize("later_call", [False, True])
@pytest.mark.parametrize(("others", "now"), [(256, NOW), (1, NOW + 120_000)])
def test_delayed_actor_call_is_not_applied_after_its_deduplication_record_is_evicted(others, now, later_call):
    receipts = saved(Receipts(), retry("a", 1, NOW))
    if later_call:
        receipts = saved(receipts, Header("a", 2, NOW))
    for number in range(others):
        receipts = saved(receipts, Header(str(number), 1, now), now=now)
    receipts = reloaded(receipts)
    assert receipts.slots.get("a") is None
    assert outcome(receipts, Header("a", 1, NOW), now).platform == SAVE_IN_DOUBT
    assert outcome(receipts, Header("a", 3, NOW), now) is None
    assert outcome(receipts, Header("slow clock", 1, 1), now) is None


@pytest.mark.slow
@pytest.mark.parametrize("lead", [0, 5, MINUTE, YEAR])
@pytest.mark.parametrize("wait", [1, 10 * MINUTE, 2 * YEAR])
def test_actor_caller_with_a_fast_clock_causes_no_duplicate_execution_and_fails_no_other_caller(lead, wait):
    receipts, now = saved(Receipts(), retry("fast.0", 1, NOW + lead)), NOW + wait
    for number in range(300):
        receipts = saved(receipts, retry(f"other.{number}", 1, now), now=now)
    receipts = reloaded(receipts)
    for attempt in (Header("fast.0", 1, NOW + lead), retry("fast.0", 1, NOW + lead)):
        assert outcome(receipts, attempt, now).platform == SAVE_IN_DOUBT
    for fresh in (Header("right.0", 1, now + 1), retry("right.0", 1, now + 1), Header("fast.0", 2, now + 1 + lead)):
        assert outcome(receipts, fresh, now + 1) is None


def test_nested_calls_of_a_caller_whose_clock_is_ahead_do_not_fail_others():
    receipts, now = Receipts(), NOW
    for number in range(600):
        now += 200
        receipts = saved(receipts, retry(f"derived{number}", 1, now + MINUTE, derived=True, clock="fast"), now=now)
    assert list(receipts.leads) == ["fast"]
    assert outcome(receipts, retry("right.0", 1, now - 10_000), now) is None
    assert outcome(receipts, Header("derived0", 1, NOW + 200 + MINUTE, clock="fast"), now).platform == SAVE_IN_DOUBT


def test_clock_step_of_the_actor_cannot_make_a_retry_apply_twice():
    receipts = saved(saved(Receipts(), Header("a", 1, NOW)), Header("b", 1, NOW), now=2 * NOW)
    assert outcome(receipts, retry("a", 1, NOW), 2 * NOW).platform == SAVE_IN_DOUBT
    assert outcome(receipts, retry("c", 1, NOW + 1), 2 * NOW) is None
    receipts = saved(receipts, Header("d", 1, NOW + 2), now=NOW - HOUR)
    assert outcome(receipts, retry("a", 1, NOW), NOW - HOUR).platform == SAVE_IN_DOUBT


def test_calls_succeed_again_after_the_clock_of_the_actors_node_is_corrected():
    receipts = Receipts()
    for number in range(300):
        receipts = saved(receipts, retry(f"node.{number}", 1, NOW + YEAR), now=NOW + YEAR)
    assert outcome(receipts, Header("right.0", 1, NOW)) is None
    receipts = reloaded(saved(receipts, Header("right.0", 1, NOW)))
    assert outcome(receipts, retry("right.1", 1, NOW + 1), NOW + 1) is None
    assert outcome(receipts, Header("node.0", 1, NOW + YEAR)).platform == SAVE_IN_DOUBT


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_saved_actor_call_is_never_executed_again_under_any_caller_clock_skew(seed):
    random, receipts, now, calls = Random(seed), Receipts(), NOW, []
    leads = [random.choice([-YEAR, -MINUTE, 0, 1, 900, MINUTE, HOUR, YEAR]) for _ in range(400)]
    for sequence in range(700):
        now += random.choice([0, 1, 50] if sequence % 300 else [HOUR, 30 * HOUR])
        caller = random.randrange(len(leads))
        header = Header(f"{caller}.{random.randrange(2)}", sequence, now + leads[caller], random.random() < 0.7)
        if outcome(receipts, header, now) is None:
            receipts = saved(receipts, header, now=now)
            calls.append(header)
        for old in random.sample(calls, min(len(calls), 5)):
            assert outcome(receipts, old._replace(repeated=True), now) is not None
            assert not old.repeated or outcome(receipts, old._replace(repeated=False), now) is not None
    assert len(calls) > 350
    assert reloaded(receipts) == receipts
