"""The caller's side of an ``Actor``: typed arguments, retries that apply a call only once, and transactional calls."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.header import Header
from orbit_net._actors.client.calling_turn import CallingTurn
from orbit_net._actors.client.reference import arguments_text
from orbit_net._actors.client.typed_ref import TypedRef
from orbit_net._base.aio.backend import current_backend
from orbit_net._rpc.deadline import binding_deadline
from orbit_net._transports.common.model.message import DurableInvocation, new_invocation
from orbit_net._transports.streams.call_order import Line, Place, placed_invocation
from orbit_net._transports.streams.chain import calling
from orbit_net._transports.streams.reply_to import SETTLED, STALE
from orbit_net.errors import (
    ConnectionLost,
    DecodeError,
    InvocationFailed,
    OrbitError,
    OrbitTimeout,
    SaveFailed,
    SaveInDoubt,
    TransactionAborted,
)
from orbit_net.model import Invocation

if TYPE_CHECKING:
    import inspect
    from collections.abc import Awaitable, Sequence

    from orbit_net._actors.client.calling_turn import OpenTransaction
    from orbit_net._actors.client.typed_caller import TypedCaller
    from orbit_net._base.validation import Timeout
    from orbit_net._transports.streams.chain import WaitChain
    from orbit_net.model import AddressableReference, NodeId


class DurableRef(TypedRef):
    """A handle of an ``Actor`` whose calls travel as invocations."""

    __slots__ = ("_host",)

    def __init__(
        self,
        host: TypedCaller,
        actor_class: type,
        reference: AddressableReference,
        timeout: Timeout,
        idempotent: frozenset[str],
        via: Sequence[NodeId],
    ) -> None:
        definition = ActorDefinition.of(actor_class)
        super().__init__(host.sender, definition, reference, host.dropped_fields, timeout, idempotent, via)
        self._host = host

    def _send(self, method: str, given: Any, signature: inspect.Signature | None) -> Awaitable[str]:
        caller = calling.get()
        turn = caller if isinstance(caller, CallingTurn) and not caller.over else None
        tagged = ""
        if signature is not None:
            given, tagged = self._encoded(self._definition.method(method), given, turn)
        arguments = arguments_text(method, given)
        derived = None
        late = None
        if turn is not None:
            if (transaction := turn.transaction_of_call()) is not None:
                return self._join(transaction, method, arguments, signature, tagged)
            if not self._key:
                derived = turn.derived_header(self.reference, method)
        elif caller is not None:
            late = self._header_after_turn(caller, method)
        if not self._definition.stateful or (method in self.idempotent and not self._key):
            invocation = new_invocation(Invocation, self.reference, method, arguments, signature)
            if tagged:
                invocation = DurableInvocation.of(invocation, Header().from_proxy(tagged).text())
            idempotent = method in self.idempotent
            return self._node.invoke(invocation, timeout=self.timeout, idempotent=idempotent, via=self.via)
        return self._retried(method, arguments, signature, tagged, derived, late)

    def _header_after_turn(self, caller: WaitChain, method: str) -> Header | None:
        """Return the derived keys of a call in a task that a failed turn has left running, if it needs any."""
        if not (isinstance(caller, CallingTurn) and caller.failed):
            return None
        if caller.is_in_transaction:
            raise TransactionAborted(f"{self.reference}.{method} was not called, because its transaction has failed")
        if caller.header.key and not self._key:
            return caller.derived_header(self.reference, method)
        return None

    async def _retried(
        self,
        method: str,
        arguments: str,
        signature: inspect.Signature | None,
        tagged: str,
        header: Header | None,
        late: Header | None,
    ) -> str:
        """Repeat a call whose connection was lost, or whose activation was superseded, until the deadline.

        Without a ``header`` from the calling turn, it takes a slot of its own, perhaps with the keys of ``late``.
        """
        host = self._host
        reference = self.reference
        slot = None
        if header is None:
            slot, name, sequence = host.take_slot(reference)
            header = Header(name, sequence, host.now(), False, self._key)
            if late is not None:  # the turn's caller may be using its slot again
                header = header._replace(key=late.key, derived=True, origin=late.origin)
        if tagged:
            header = header.from_proxy(tagged)
        timeout = self.timeout
        started = current_backend().clock()
        attempts = 0
        in_doubt = header.repeated  # an earlier attempt of the calling turn may have made this call
        place = Place()  # kept between the attempts, so that later calls do not overtake a repetition
        try:
            while True:
                invocation = placed_invocation(reference, method, arguments, signature, header.text(), place)
                try:
                    return await self._node.invoke(invocation, timeout=timeout, via=self.via)
                except OrbitError as error:
                    attempts += 1
                    delay = host.settings().backoff.delay(attempts, host.random)
                    limit = host.settings().timeout if self.timeout is None else self.timeout
                    timeout = min(started + limit, binding_deadline() or inf) - anyio.current_time() - delay
                    lost = isinstance(error, ConnectionLost)
                    stale = isinstance(error, SaveFailed) and getattr(error.__cause__, "platform", "") == STALE
                    if timeout <= 0 or place.blocked > 1 or not (lost or stale):
                        if in_doubt and not _is_conclusive(error):
                            kind = OrbitTimeout if isinstance(error, OrbitTimeout) else ConnectionLost
                            text = f"an earlier attempt of {reference}.{method} may have been applied"
                            raise kind(f"{text}; the last one failed: {error}") from error
                        raise
                    in_doubt = in_doubt or lost
                place.attempts += 1
                with place.backoff(delay):
                    await anyio.Event().wait()
                header = header._replace(repeated=True)
        finally:
            place.leave()
            if slot is not None:
                host.free_slot(reference, slot, header.sequence)

    async def _join(
        self,
        transaction: OpenTransaction,
        method: str,
        arguments: str,
        signature: inspect.Signature | None,
        tagged: str,
    ) -> str:
        """Make a call within a transaction. After any failure its writes are unknown, so nothing may commit."""
        header = (transaction.header._replace(key=self._key) if self._key else transaction.header).from_proxy(tagged)
        reference = self.reference
        # A line of its own: the node's earlier calls of the actor may be waiting for this transaction's lock.
        place = Place()
        place.enter(Line())
        invocation = placed_invocation(reference, method, arguments, signature, header.text(), place)
        transaction.calls += 1
        try:
            response = await self._node.invoke(invocation, timeout=self.timeout, via=self.via)
            try:
                return transaction.receive(response)
            except ValueError:
                raise DecodeError(f"{reference} did not join the transaction: it is not an Actor") from None
        except BaseException as error:
            reason = error if isinstance(error, OrbitError) else "it was cancelled"
            retry = isinstance(error, OrbitError) and error.retryable
            transaction.fail(f"the transaction was aborted: the call of {reference} failed: {reason}", retry=retry)
            raise
        finally:
            transaction.calls -= 1


def _is_conclusive(error: OrbitError) -> bool:
    """Return whether the error of a repeated call also holds for its earlier attempts."""
    return isinstance(error, (SaveInDoubt, ConnectionLost)) or (
        isinstance(error, InvocationFailed) and error.platform == SETTLED
    )
