"""The limits on the receipts of idempotency keys, and the sizes of the entries and snapshots that carry them."""

from math import inf
from random import Random

import pytest

from orbit_net._transports.common.idempotency import DEFAULT_TTL, MIN_DEFAULT_TTL, IdempotencyKey
from orbit_net._transports.common.replication import NOT_STORED, Evaluation, Verdict
from orbit_net._transports.group import receipts as module
from orbit_net._transports.group.entries import DIGESTS, encode, new_id
from orbit_net._transports.group.receipts import Receipts
from orbit_net._transports.group.section import read_section, section_of
from orbit_net._transports.group.shared_entry import SharedEntry
from orbit_net._transports.group.state import KeyedCommand, SystemState
from support.seeding import SEED

LARGE = '"' + "ж" * 499 + '"'
"""A result of 1,000 bytes."""


@pytest.fixture(autouse=True)
def room_for_three_results(monkeypatch):
    monkeypatch.setattr(module, "MAX_RESULTS", 3_000)


def holding(*results, kind="propose", ttl=DEFAULT_TTL):
    """Return receipts with keys that were used one millisecond after another, from the time 0."""
    receipts = Receipts()
    for number, result in enumerate(results):
        receipts.add(f"{kind}/{number}", "print", number + ttl, number, result)
    return receipts


def restored(state):
    reading = read_section(section_of(state, has_machine=False))
    while True:
        try:
            next(reading)
        except StopIteration as end:
            return end.value[0]


def test_oldest_large_results_make_room_and_all_keys_hold_for_a_day():
    receipts, now = holding("70", LARGE, LARGE, LARGE, LARGE), 2 * MIN_DEFAULT_TTL
    assert not receipts.is_full(now, inf)
    receipts.evict(now, inf)
    results = [receipts.find(f"propose/{number}", now).outcome("print").result for number in range(5)]
    assert results == [70, NOT_STORED, NOT_STORED, "ж" * 499, "ж" * 499]
    assert receipts.retention(now, inf) == 86_400


@pytest.mark.parametrize(("ttl", "full_until"), [(DEFAULT_TTL, MIN_DEFAULT_TTL), (5_000_000, 5_000_000)])
def test_recent_results_and_those_with_their_own_time_fill_the_group(ttl, full_until):
    receipts = holding(LARGE, LARGE, LARGE, ttl=ttl)
    receipts.add("propose/old", "print", DEFAULT_TTL - MIN_DEFAULT_TTL, 0, "70")
    receipts.evict(full_until - 1, inf)
    assert [result for *_, result in receipts.by_name.values()] == [LARGE, LARGE, LARGE, "70"]
    assert (receipts.is_full(full_until - 1, inf), receipts.is_full(full_until, inf)) == (True, False)


def test_keys_that_are_evicted_at_their_limit_leave_nothing_behind():
    receipts = holding(LARGE, LARGE)
    receipts.evict(2 * MIN_DEFAULT_TTL, 0)
    assert (receipts.by_name, receipts._large, receipts._size) == ({}, [], 0)


def test_further_digests_outlast_the_result_and_a_snapshot():
    state = SystemState()
    state.is_enabled = True
    state.receipts = holding(LARGE + DIGESTS + "sent whole", LARGE, LARGE, kind="actor")
    state.receipts.evict(MIN_DEFAULT_TTL, inf)
    receipt = restored(state).receipts.find("actor/0", MIN_DEFAULT_TTL)
    assert "ж" not in receipt.result
    assert receipt.outcome("other", "sent").verdict is Verdict.REPEATED
    assert receipt.outcome("other", "different").verdict is Verdict.KEY_REUSED


def test_snapshot_has_texts_in_utf_8_and_keeps_lone_surrogates():
    state = SystemState()
    state.apply(1, encode(new_id(), "writes", True, "ж" * 1_000, {"ж" * 1_000: "\ud800"}, ["é", "print", 0, 9]))
    assert len(b"".join(section_of(state, has_machine=False))) < 4_200
    copy = restored(state)
    assert (copy.table, copy.receipts.by_name) == (state.table, state.receipts.by_name)


def test_replica_forgets_a_key_that_its_leader_has_taken_for_unused():
    """The first of two copies raises in ``apply``, so every replica must apply the second."""
    state = SystemState()
    state.receipts = holding("70")
    stamp = "propose/0", "print", MIN_DEFAULT_TTL, MIN_DEFAULT_TTL + DEFAULT_TTL
    for index, may_be_used in [(8, False), (9, True)]:
        assert isinstance(state.apply(index, encode(new_id(), "command", stamp, may_be_used, "{}")), KeyedCommand)


@pytest.mark.parametrize("letter", ["x", "ж", "😀", '"', "\0", "\ud800"], ids=ascii)
def test_shared_entry_stays_within_its_limit(letter):
    random, limit = Random(SEED), 50_000
    for _ in range(20):
        entry = SharedEntry(1, limit, 0, {}.get)
        for number in range(1_000):
            key = IdempotencyKey(f"{number}{letter}", "0" * 16, DEFAULT_TTL, " ".join(["f" * 16] * 4))
            if not entry.add(Evaluation(True, letter * random.randrange(400)), random.choice([key, None])):
                break
        assert limit // 3 < len(entry.encode(new_id())) <= limit
