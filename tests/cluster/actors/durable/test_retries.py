"""Idempotency keys, and the runtime's retries after a lost connection."""

import json
from decimal import Decimal

import anyio
import pytest

from orbit_net._cluster.actors.durable.document import Document, read_document
from orbit_net._cluster.actors.durable.header import Header, earlier_outcome, with_failure, with_success
from orbit_net._cluster.actors.fast_codec import read_short, written_short
from orbit_net._cluster.actors.reply_to import SAVE_IN_DOUBT
from orbit_net._cluster.model.message import DurableInvocation
from orbit_net._cluster.state.store import CommitFailed, CommitUnknown
from orbit_net.errors import ConfigurationError, ConnectionLost, InvocationFailed, SaveInDoubt
from orbit_net.model import AddressableReference, InvocationValue, Message, MessageConverter, key_of
from orbit_net.proto.orbit.shared import MessageProto
from support.wallets import ScriptedStore, Wallet, nodes

pytestmark = pytest.mark.anyio

ONE = Decimal(1)
NOW = 10**12


async def test_repeated_key_returns_the_stored_result_for_a_day(actor_cluster):
    cluster = await actor_cluster(Wallet)
    assert await cluster.actor(Wallet, "ann", idempotency_key="k").deposit(ONE) == 1
    await cluster.restart(downtime=23 * 3600)
    await cluster.actor(Wallet, "ann", idempotency_key="other").deposit(ONE)
    keyed = cluster.actor(Wallet, "ann", idempotency_key="k")
    assert await keyed.deposit(amount=ONE) == 1
    with pytest.raises(InvocationFailed, match="already used"):
        await keyed.deposit(Decimal(2))
    await anyio.sleep(2 * 3600)
    await cluster.actor(Wallet, "ann", idempotency_key="third").deposit(ONE)
    assert await keyed.deposit(ONE) == 4


async def test_nested_call_of_a_repeated_turn_applies_once(actor_cluster):
    store = ScriptedStore()
    cluster = await actor_cluster(Wallet, store=store)
    await cluster.actor(Wallet, "ann").deposit(Decimal(5))
    store.script = [super(ScriptedStore, store).commit, CommitUnknown()]
    keyed = cluster.actor(Wallet, "ann", idempotency_key="k")
    with pytest.raises(SaveInDoubt):
        await keyed.tip("bob", ONE)
    await keyed.tip("bob", ONE)
    assert [await cluster.actor(Wallet, name).balance() for name in ("ann", "bob")] == [4, 1]


async def test_failure_of_a_keyed_call_rules_out_its_earlier_attempt(actor_cluster):
    store = ScriptedStore()
    cluster = await actor_cluster(Wallet, store=store)
    store.script = [CommitUnknown()]
    keyed = cluster.actor(Wallet, "ann", idempotency_key="k")
    with pytest.raises(SaveInDoubt):
        await keyed.deposit(ONE)
    with pytest.raises(InvocationFailed):
        await keyed.deposit(-ONE)
    with pytest.raises(CommitFailed):
        store.apply(store.commits[0])


@pytest.mark.parametrize("method", ["tip", "pay"])
async def test_call_is_retried_after_a_lost_connection_and_applies_once(virtual_time, method):
    async with nodes() as both, anyio.create_task_group() as group:
        ann = both.client.actor(Wallet, "ann")
        await ann.deposit(Decimal(5))

        async def disconnect():
            await anyio.sleep(0.5)
            await both.disconnect()

        group.start_soon(disconnect)
        await getattr(ann, method)("bob" if method == "tip" else ["bob"], ONE, 1)
        assert (await ann.balance(), await both.client.actor(Wallet, "bob").balance()) == (4, 1)


async def test_failed_retry_does_not_claim_that_nothing_was_saved(virtual_time):
    async with nodes() as both:

        async def lose(writes):
            await both.disconnect()
            raise CommitUnknown

        both.store.script = [lose, CommitFailed()]
        with pytest.raises(ConnectionLost, match="may have been"):
            await both.client.actor(Wallet, "ann").deposit(ONE)


async def test_sequential_calls_leave_one_receipt(actor_cluster):
    store = ScriptedStore()
    ann = (await actor_cluster(Wallet, store=store)).actor(Wallet, "ann")
    for _ in range(5):
        await ann.deposit(ONE)
    assert len(json.loads(store.records["Wallet/ann"].data)["slots"]["receipts"]) == 1


async def test_key_needs_an_actor_with_state(actor_cluster):
    cluster = await actor_cluster(Wallet)
    with pytest.raises(ConfigurationError, match="1 to 256"):
        cluster.actor(Wallet, idempotency_key="")
    with pytest.raises(ConfigurationError, match="not an Actor"):
        cluster.actor(ScriptedStore, idempotency_key="k")


def saved(document, header, result="1"):
    return with_success(document, header, "", result, NOW, changed=True)


def test_slot_replays_its_last_call_and_rejects_older_ones():
    document = saved(Document(), Header("a", 5, NOW))
    assert earlier_outcome(document, Header("a", 5, NOW, repeated=True), "") == InvocationValue("1")
    assert earlier_outcome(document, Header("a", 6, NOW, repeated=True), "") is None
    assert earlier_outcome(document, Header("a", 4, NOW), "").platform == SAVE_IN_DOUBT
    failed = with_failure(document, Header("a", 6, NOW, repeated=True), "no", NOW)
    assert earlier_outcome(failed, Header("a", 6, NOW), "").description == "no"


def test_retry_is_in_doubt_if_its_receipt_or_result_was_dropped():
    document = Document()
    for number in range(257):
        document = saved(document, Header(str(number), 1, NOW))
    assert earlier_outcome(document, Header("0", 1, NOW, repeated=True), "").platform == SAVE_IN_DOUBT
    assert earlier_outcome(document, Header("new", 1, NOW), "") is None
    large = saved(Document(), Header("a", 1, NOW), "1" * 20_000)
    assert "too large" in earlier_outcome(large, Header("a", 1, NOW, repeated=True), "").description


@pytest.mark.parametrize("later_call", [False, True])
@pytest.mark.parametrize(("others", "now"), [(256, NOW), (1, NOW + 120_000)])
def test_delayed_first_attempt_does_not_apply_after_its_retrys_receipt_was_dropped(others, now, later_call):
    first = Header("a", 1, NOW)
    document = saved(Document(), first._replace(repeated=True))
    if later_call:
        document = saved(document, Header("a", 2, NOW))
    for number in range(others):
        document = with_success(document, Header(str(number), 1, now), "", "1", now, changed=True)
    document = read_document(document.text(1).encode(), None)
    assert document.slots.get("a") is None
    assert earlier_outcome(document, first, "").platform == SAVE_IN_DOUBT
    assert earlier_outcome(document, Header("a", 3, NOW), "") is None
    assert earlier_outcome(document, Header("slow clock", 1, 1), "") is None


def test_delayed_first_attempt_does_not_apply_after_many_other_retries():
    document = with_failure(Document(), Header("a", 1, NOW, repeated=True), "no", NOW)
    document = saved(document, Header("fast clock", 1, 2 * NOW, repeated=True))
    for number in range(256):
        document = saved(document, Header(str(number), 1, NOW, repeated=True))
    assert earlier_outcome(document, Header("a", 1, NOW), "").platform == SAVE_IN_DOUBT
    assert earlier_outcome(document, Header("new", 1, NOW + 1), "") is None


def test_clock_step_of_the_actor_cannot_make_a_retry_apply_twice():
    document = with_success(saved(Document(), Header("a", 1, NOW)), Header("b", 1, NOW), "", "1", 2 * NOW, changed=True)
    assert earlier_outcome(document, Header("a", 1, NOW, repeated=True), "").platform == SAVE_IN_DOUBT
    assert earlier_outcome(document, Header("c", 1, NOW + 1, repeated=True), "") is None


@pytest.mark.parametrize("header", ["[1]", "é" * 200])
def test_header_is_the_same_in_the_fast_and_the_general_codec(header):
    invocation = DurableInvocation(AddressableReference("A", key_of("a")), "m", header=header)
    data = written_short(1, invocation, None, None, 0, 0, 0, "")
    assert data == bytes(MessageConverter.to_proto(Message(1, invocation)))
    assert read_short(data)[1] == MessageConverter.from_proto(MessageProto.parse(data)).content == invocation


def test_large_results_are_dropped_before_their_keys():
    document, result = Document(), json.dumps("x" * 10_000)
    for number in range(50):
        document = saved(document, Header(key=str(number)), result)
    assert len(document.text(1)) < 129 * 1_024
    assert "was applied" in earlier_outcome(document, Header(key="0"), "").description
    assert earlier_outcome(document, Header(key="40"), "") == InvocationValue(result)
