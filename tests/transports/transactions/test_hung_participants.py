"""Participants that never respond do not keep a decision from the others."""

from unittest import mock

import anyio
import pytest

from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.proto.orbit.transactions import BroadcastMessageRequest, Target
from orbit_net.transactions import Commit, ParticipantRegistry, TransactionId, TransactionService
from support.settle import turns

pytestmark = pytest.mark.anyio

NODE = NodeId("here")


class Participant:
    def __init__(self, hangs):
        self.hangs = hangs
        self.has_committed = False

    async def prepare(self, transaction_id, operations, timeout):
        raise NotImplementedError

    async def commit(self, transaction_id):
        if self.hangs:
            await anyio.sleep_forever()
        self.has_committed = True


@pytest.mark.parametrize(("hung", "attempts"), [(63, 1), (64, 2), (150, 3)])
async def test_repeated_commit_reaches_the_participants_behind_hung_ones(hung, attempts):
    participants = {str(number): Participant(number < hung) for number in range(200)}
    registry = ParticipantRegistry()
    for key, participant in participants.items():
        registry.add(AddressableReference("A", StringKey(key)), participant)
    service = TransactionService(NODE, registry)
    service.gate = mock.Mock(read=mock.AsyncMock(return_value=(NODE, Commit(TransactionId.generate(NODE)))))
    request = BroadcastMessageRequest(targets=[Target("A", key) for key in participants], inline_reply=True)
    for _ in range(attempts):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(service.broadcast_transaction_message, request)
            await turns(20)
            tasks.cancel_scope.cancel()
    assert sum(each.has_committed for each in participants.values()) == 200 - hung
