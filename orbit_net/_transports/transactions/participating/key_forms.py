"""Keeps one participant from getting a state on two nodes, when a program writes its key in several forms.

Transactions carry a key as text, so ``Int64Key(7)``, ``Int32Key(7)`` and ``StringKey("7")`` are one participant. The
built-in directories hash the type of the key too, and so may name a different node for each form. That cannot change,
because it is where existing states are stored.

So before a node votes for such a participant while it has no state of it, it asks the nodes of the other forms, and
votes no if one of them has the participant. A node marks the participant as in use before it asks. Of two concurrent
first uses, at least one therefore sees the other.

The question is a status query for the nil UUID. A node that does not answer may have the participant, so the vote is
then a retryable no. A participant that has a state needs no other node. The query bypasses the sender's pool, so that
its failure opens no circuit breaker.

The check about doubles the CPU time of a participant's first transaction, and delays it by up to 1 s if a node is
silent. A key such as ``"order-42"`` has one form, and needs no check. The check is off with a program's own sender, or
a resolver without ``cached_owner``.
"""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import repeat
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._rpc.deadline import binding_deadline, detached
from orbit_net._transports.common.model.key import forms_of
from orbit_net._transports.transactions.core.messages import QueryStatus, StateKind, StatusResponse, TransactionVote
from orbit_net._transports.transactions.core.refusals import no_vote
from orbit_net._transports.transactions.sending.causes import cause_of
from orbit_net._transports.transactions.sending.grpc_transport import messenger_of
from orbit_net._transports.transactions.transaction_id import NIL_UUID, TransactionId
from orbit_net._transports.transactions.transport import MOST_TARGETS, Delivery
from orbit_net.errors import RpcError, TransactionRefused
from orbit_net.model import AddressableReference, NodeId
from orbit_net.proto.orbit.transactions import TransactionMessageResponseCause as Cause
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._transports.transactions.transport import TransactionMessageSender
    from orbit_net.model import Key


_TIMEOUT: Final = 1.0
"""Seconds to wait for the other nodes: the most that a hung node delays the first transaction of a participant."""


@dataclass(slots=True)
class _Batch:
    """The participants about which one request asks a node, and their states there: None without an answer."""

    states: dict[AddressableReference, StateKind | None] = field(default_factory=dict)
    done: anyio.Event = field(default_factory=anyio.Event)


class KeyForms:
    """Checks the first use of participants on one node, through ``sender`` and in ``tasks``."""

    def __init__(self, node_id: NodeId, sender: TransactionMessageSender | None, tasks: TaskOwner) -> None:
        self._node_id = node_id
        self._messenger = messenger_of(sender)
        self._tasks = tasks
        self._checking: Counter[AddressableReference] = Counter()
        self._batches: dict[NodeId, _Batch] = {}
        self._hung_until: dict[NodeId, float] = {}
        """For a node whose last query has timed out, the time until which votes do not wait for it."""

    def other_homes(self, actor: AddressableReference) -> dict[NodeId, Key]:
        """Return the other nodes that the directory names for forms of an actor's key, each with such a form."""
        forms = forms_of(str(actor.key))
        if len(forms) == 1 or self._messenger is None:
            return {}
        # Only this method is known to have no effects. A program's own resolver is not asked about made-up keys.
        resolver = self._messenger.resolver
        owner_of: Callable[[AddressableReference], object] | None = getattr(resolver, "cached_owner", None)
        if owner_of is None:
            return {}
        homes: dict[NodeId, Key] = {}
        for key in forms:
            with suppress(Exception):  # a placement function may support only the form that its program uses
                owner = owner_of(AddressableReference(actor.addressable_type, key))
                if isinstance(owner, NodeId):
                    homes.setdefault(owner, key)
        # If no form leads here, the program has chosen the node itself.
        return {} if homes.pop(self._node_id, None) is None else homes

    def is_checking(self, actor: AddressableReference) -> bool:
        """Return whether this node is about to vote for an actor of which it has no state."""
        return actor in self._checking

    @contextmanager
    def checking(self, actor: AddressableReference) -> Iterator[None]:
        """Mark an actor as in use. The block must contain both :meth:`objection` and the vote."""
        self._checking[actor] += 1
        try:
            yield
        finally:
            self._checking[actor] -= 1
            if not self._checking[actor]:
                del self._checking[actor]

    async def objection(
        self, actor: AddressableReference, homes: dict[NodeId, Key], vote_timeout: float
    ) -> TransactionVote | None:
        """Return a no vote if one of ``homes`` has the actor or does not answer, or None."""
        batches = {node: self._enqueue(node, actor) for node in homes}
        if (deadline := binding_deadline()) is not None:
            vote_timeout = min(vote_timeout, max(0.0, deadline - anyio.current_time()))
        with anyio.move_on_after(min(_TIMEOUT, vote_timeout / 2)):
            for node, batch in batches.items():
                if anyio.current_time() >= self._hung_until.get(node, -inf):
                    await batch.done.wait()
        for node, batch in batches.items():
            state = batch.states[actor]
            if state in (StateKind.COMMITTED, StateKind.PREPARED):
                reason = (
                    f"{actor} is stored on {node}, where the key {homes[node]!r} leads, but this transaction uses "
                    f"another type of key, which leads to {self._node_id}. Use one type of key for each participant"
                )
                return no_vote(reason, retryable=state is StateKind.PREPARED)
        for node, batch in batches.items():
            if batch.states[actor] is None:
                reason = (
                    f"{actor} has no state on {self._node_id} yet, and {node} does not respond. That node may have the "
                    f"state, since the key {homes[node]!r} leads there"
                )
                return no_vote(reason, retryable=True)
        return None

    def _enqueue(self, node: NodeId, actor: AddressableReference) -> _Batch:
        batch = self._batches.get(node)
        if batch is None:
            batch = self._batches[node] = _Batch()
            self._tasks.start_soon(self._ask, node, batch)
        batch.states[actor] = None
        if len(batch.states) == MOST_TARGETS:
            del self._batches[node]
        return batch

    async def _ask(self, node: NodeId, batch: _Batch) -> None:
        """Send one request for the actors that were enqueued before this task started."""
        assert self._messenger is not None
        if self._batches.get(node) is batch:
            del self._batches[node]
        query = QueryStatus(TransactionId(NIL_UUID, self._node_id, 0))
        actors = list(batch.states)
        try:
            with detached():  # the request serves other calls too
                deliveries = await self._messenger.query(node, actors, query, _TIMEOUT)
            self._hung_until.pop(node, None)
            for actor, delivery in zip(actors, deliveries or repeat(Delivery()), strict=False):  # Orbit-RS gives none
                batch.states[actor] = _state_in(delivery, actor)
        except BaseException as error:  # noqa: BLE001 - a user's interceptor may raise anything
            reraise_fatal(error)
            if isinstance(error, RpcError) and error.status is Status.DEADLINE_EXCEEDED:
                self._hung_until[node] = anyio.current_time() + _TIMEOUT
        finally:
            batch.done.set()

    def __repr__(self) -> str:
        return f"<KeyForms of {self._node_id}, checking {len(self._checking)}>"


def _state_in(delivery: Delivery, actor: AddressableReference) -> StateKind | None:
    """Return what a node has answered, or None if its participants have failed. Any other keeps no built-in state."""
    if isinstance(delivery.reply, StatusResponse):
        return delivery.reply.state.kind
    has_failed = isinstance(delivery.error, TransactionRefused) and cause_of(delivery.error) == Cause.EXCEPTION
    return None if has_failed else StateKind.UNKNOWN
