"""A transaction has the same outcomes, and the same writes, with and without observers."""

from collections import Counter
from contextlib import nullcontext

import pytest

from orbit_net._transports.common.wal.record_log import Segment
from orbit_net._transports.transactions.coordinating.coordinator import engine_of
from orbit_net.errors import OrbitError, TransactionInDoubt
from orbit_net.observe import TransactionPhase, observe
from orbit_net.telemetry import Metrics
from orbit_net.transactions import StateKind
from support.replicated_nodes import ANN, BOB, bank, transfer

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

OBSERVERS = {"none": nullcontext, "metrics": Metrics, "events": lambda: observe(lambda event: None, TransactionPhase)}
watched = pytest.mark.parametrize("observer", OBSERVERS.values(), ids=OBSERVERS)
short_paths = pytest.mark.parametrize("hosts", [{}, {"Account": "a"}], ids=["one entry", "one phase"])


async def reach_own_host(coordinator):
    """Commit until a transaction takes no decision of the coordinator."""
    while True:
        before = engine_of(coordinator).driver.writes
        await coordinator.transact(transfer(0))
        if engine_of(coordinator).driver.writes == before:
            return


async def outcomes(coordinator):
    found = []
    for operations in (transfer(30), transfer(500), [(ANN, "fail")], [(ANN, "change", 1), (ANN, "change", 2)]):
        try:
            found.append(await coordinator.transact(operations))
        except OrbitError as error:
            found.append((type(error).__name__, error.retryable, error.refusal))
    return found


@watched
@short_paths
async def test_outcomes_and_path_do_not_depend_on_an_observer(tmp_path, hosts, observer):
    async with bank(tmp_path, "a", hosts=hosts) as nodes:
        await reach_own_host(nodes["a"])
        ended = len(engine_of(nodes["a"])._core.ended)
        with observer():
            found = await outcomes(nodes["a"])
        assert found == [{}, ("TransactionAborted", False, "not enough money"), ("TransactionAborted", False, None), {}]
        assert len(engine_of(nodes["a"])._core.ended) == ended
        assert await nodes.read("a", ANN, BOB) == [73, 130]


@watched
@short_paths
async def test_failing_disk_leaves_the_outcome_in_doubt_under_any_observer(tmp_path, monkeypatch, hosts, observer):
    def fail(*arguments):
        raise OSError("the disk has failed")

    async with bank(tmp_path, "a", hosts=hosts) as nodes:
        await reach_own_host(nodes["a"])
        monkeypatch.setattr(nodes.nodes["a"]._supervisor, "_fail", lambda error: None)  # it would cancel the test
        monkeypatch.setattr(Segment, "append", fail)
        with observer(), pytest.raises(TransactionInDoubt):
            await nodes["a"].transact(transfer(30))


@short_paths
async def test_metrics_alone_count_the_phases_that_the_events_have(tmp_path, hosts):
    events = []
    async with bank(tmp_path, "a", hosts=hosts) as nodes:
        await reach_own_host(nodes["a"])
        with Metrics() as metrics:
            await outcomes(nodes["a"])
        with observe(events.append, TransactionPhase):
            await outcomes(nodes["a"])
        state = await nodes["a"].get_transaction_state(events[0].transaction_id)
    [phases] = [readings for instrument, readings in metrics.families() if instrument.name == "orbit.transaction.phase"]
    counted = {labels: sum(histogram.counts) for labels, histogram in phases}
    assert counted == Counter((each.role, each.phase, each.outcome) for each in events)
    assert counted["coordinator", "end", "committed"] == counted["coordinator", "end", "aborted"] == 2
    assert state.kind is StateKind.UNKNOWN  # and never a presumed abort


async def test_repeated_call_is_no_abort(tmp_path):
    events = []
    async with bank(tmp_path, "a", hosts={}) as nodes:
        with observe(events.append, TransactionPhase):
            for _ in range(2):
                await nodes["a"].transact(transfer(1), idempotency_key="order-1")
    assert [each.outcome for each in events if each.phase == "end"] == ["committed", "repeated"]
