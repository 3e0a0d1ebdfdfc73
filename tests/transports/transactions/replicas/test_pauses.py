"""A transaction that times out while its replica is paused can be retried."""

from unittest.mock import Mock

import pytest

from orbit_net._transports.transactions.replicas.core import ReplicaCore
from orbit_net.transactions import TransactionConfig, TransactionId, TransactionOperation
from support.by_hand import APP, CHECKING


@pytest.mark.parametrize(("last_round", "is_paused"), [(0, True), (31, False)])
def test_timeout_is_retryable_only_after_a_pause(last_round, is_paused):
    core, identity = ReplicaCore(APP, TransactionConfig(), [].append, lambda: None), TransactionId.new(APP)
    core.dispatcher = Mock(route=Mock(partial_result=lambda _: Mock(deliveries={})), describe=lambda *_: "the bank")
    core.begin(identity, 0, timeout=30)
    core.add_operation(identity, TransactionOperation("1", CHECKING, "add", 1))
    core.commit(identity, 0)
    core.heard_at = last_round
    [abort] = core.tick(32).now
    assert core.get(identity).retryable is is_paused
    assert ("was paused" in abort.message.reason) is is_paused
