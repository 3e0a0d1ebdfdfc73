"""The transaction coordinator of the Orbit-RS double, with the service that an application must provide."""

from __future__ import annotations

import json
from uuid import uuid4

import anyio

from orbit_net.client import Channel
from orbit_net.errors import OrbitError
from orbit_net.proto.orbit.transactions import (
    AbortMessage,
    BroadcastMessageResponse,
    CommitMessage,
    PrepareMessage,
    QueryStatusMessage,
    TransactionIdProto,
    TransactionMessageProto,
    TransactionMessageRequest,
    TransactionMessageResponse,
    TransactionOperationProto,
    TransactionVoteProtoVoteType,
)
from orbit_net.proto.orbit.transactions.services import TransactionServiceBase, TransactionServiceStub

__all__ = ["OrbitRsCoordinator"]


class OrbitRsCoordinator(TransactionServiceBase):
    """A two-phase commit coordinator. ``addresses`` maps actor types to participants.

    It writes its ID in brackets, sends each actor its own operations, aborts on the first vote that is not YES, ignores
    status queries and persists nothing. It sends each message once, and counts only the replies that come as separate
    messages. ``received`` has the incoming messages, ``refused`` the errors in responses, which it only logs.
    """

    def __init__(self, name, addresses, *, connect=Channel):
        self.name = name
        self.connect = connect
        self.addresses = dict(addresses)
        self.received = []
        self.refused = []
        self._news = anyio.Event()

    # --- what others send ------------------------------------------------------------------------

    async def send_transaction_message(self, request):
        """Record a message. A QueryStatus gets no response."""
        self._take(request.message)
        return TransactionMessageResponse(success=True)

    async def broadcast_transaction_message(self, request):
        self._take(request.message)
        return BroadcastMessageResponse(successful_sends=len(request.targets))

    def _take(self, message):
        self.received.append(message)
        self._news.set()
        self._news = anyio.Event()

    # --- what it does ----------------------------------------------------------------------------

    def begin(self):
        """Return the id of a new transaction."""
        return TransactionIdProto(id=str(uuid4()), coordinator_node=f"(default:{self.name})", created_at=1)

    async def run(self, operations, *, timeout=10.0):
        """Carry out ``(actor type, key, operation type, data)`` and return whether it was committed, and the id."""
        identity = self.begin()
        await self.prepare(identity, operations, timeout=timeout)
        actors = _actors(operations)
        committed = await self._all_vote_yes(identity, actors, timeout)
        for actor in actors:
            await (self.commit if committed else self.abort)(identity, actor)
        return committed, identity

    async def wait_for_acknowledgements(self, identity, actors, *, timeout=30.0):
        """Return whether each actor has acknowledged the decision, by actor, once all have replied or time is up."""
        with anyio.move_on_after(timeout):
            while not self._acknowledgements(identity).keys() >= set(actors):
                await self._news.wait()
        return self._acknowledgements(identity)

    def _acknowledgements(self, identity):
        replies = (message.acknowledge for message in self.received if message.acknowledge is not None)
        return {
            (reply.participant_type, reply.participant_key): reply.success
            for reply in replies
            if reply.transaction_id.id == identity.id
        }

    async def expire(self, identity, actors):
        """Send Abort, as its clean-up does for every transaction whose time is up, even after the Commit."""
        for actor in actors:
            await self.abort(identity, actor)

    async def prepare(self, identity, operations, *, timeout=10.0):
        """Send each actor its operations."""
        for actor in _actors(operations):
            own = [_operation(number, each) for number, each in enumerate(operations) if each[:2] == actor]
            message = PrepareMessage(transaction_id=identity, operations=own, timeout_ms=int(timeout * 1_000))
            await self._send(actor, TransactionMessageProto(prepare=message))

    async def commit(self, identity, actor):
        await self._send(actor, TransactionMessageProto(commit=CommitMessage(transaction_id=identity)))

    async def abort(self, identity, actor):
        message = AbortMessage(transaction_id=identity, reason="a participant did not vote yes")
        await self._send(actor, TransactionMessageProto(abort=message))

    async def query(self, identity, actor):
        """Send a status query. Any response is added to ``received``."""
        await self._send(actor, TransactionMessageProto(query_status=QueryStatusMessage(transaction_id=identity)))

    def votes(self, identity):
        """Return the votes so far: kinds by actor."""
        votes = (message.vote for message in self.received if message.vote is not None)
        return {
            (vote.participant_type, vote.participant_key): vote.vote.vote_type
            for vote in votes
            if vote.transaction_id.id == identity.id
        }

    async def _all_vote_yes(self, identity, actors, timeout):
        yes = TransactionVoteProtoVoteType.YES
        with anyio.move_on_after(timeout):
            while True:
                votes = self.votes(identity)
                if any(vote != yes for vote in votes.values()):
                    return False
                if votes.keys() >= set(actors):
                    return True
                await self._news.wait()
        return False

    async def _send(self, actor, message):
        request = TransactionMessageRequest(
            sender_node_id=f"(default:{self.name})",
            target_actor_type=actor[0],
            target_actor_key=actor[1],
            message=message,
            timeout_ms=10_000,
        )
        try:
            async with self.connect(self.addresses[actor[0]]) as channel:
                answer = await TransactionServiceStub(channel).send_transaction_message(request, timeout=10)
        except OrbitError as error:
            self.refused.append(str(error))
            return
        if not answer.success:
            self.refused.append(answer.error_message)


def _actors(operations):
    return list(dict.fromkeys(each[:2] for each in operations))


def _operation(number, operation):
    actor_type, key, kind, data = operation
    return TransactionOperationProto(
        operation_id=f"op-{number}",
        target_actor_type=actor_type,
        target_actor_key=key,
        operation_type=kind,
        operation_data=json.dumps(data),
    )
