"""The caller's side of an ``Actor``: typed arguments, retries that apply a call only once, and transactional calls."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any

import anyio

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

    from orbit_net._actors.client.calling_turn import OpenTransaction
    from orbit_net._actors.client.typed_caller import TypedCaller
    from orbit_net.model import AddressableReference


class DurableRef(TypedRef):
    """A handle of an ``Actor`` whose calls travel as invocations."""

    __slots__ = ("_host",)

    def __init__(self, host: TypedCaller, actor_class: type, reference: AddressableReference, **options: Any) -> None:
        super().__init__(host.sender, actor_class, reference, host.dropped_fields, **options)
        self._host = host

    async def _send(self, method: str, given: Any, signature: inspect.Signature | None) -> str:
        host, reference, caller, header, tagged = self._host, self.reference, calling.get(), None, ""
        late: Header | None = None
        turn = caller if isinstance(caller, CallingTurn) and not caller.over else None
        if signature is not None:
            given, tagged = self._encoded(method, given, turn)
        arguments = arguments_text(method, given)
        if turn is not None:
            if (transaction := turn.transaction_of_call()) is not None:
                return await self._join(transaction, method, arguments, signature, tagged)
            if not self._key:
                header = turn.derived_header(reference, method)
        elif isinstance(caller, CallingTurn) and caller.failed:  # in a task that the turn has left running
            if caller.is_in_transaction:
                raise TransactionAborted(f"{reference}.{method} was not called, because its transaction has failed")
            if caller.header.key and not self._key:
                late = caller.derived_header(reference, method)
        if not self._definition.stateful or (method in self.idempotent and not self._key):
            invocation = new_invocation(Invocation, reference, method, arguments, signature)
            if tagged:
                invocation = DurableInvocation.of(invocation, Header().from_proxy(tagged).text())
            idempotent = method in self.idempotent
            return await self._node.invoke(invocation, timeout=self.timeout, idempotent=idempotent, via=self.via)
        if header is not None:
            return await self._retried(method, arguments, signature, header.from_proxy(tagged))
        index, slot, sequence = host.take_slot(reference)
        try:
            header = Header(slot, sequence, host.now(), False, self._key)
            if late is not None:  # the turn's caller may be using its slot again
                header = header._replace(key=late.key, derived=True, origin=late.origin)
            return await self._retried(method, arguments, signature, header.from_proxy(tagged))
        finally:
            host.free_slot(reference, index, sequence)

    async def _retried(self, method: str, arguments: str, signature: inspect.Signature | None, header: Header) -> str:
        """Repeat a call whose connection was lost, or whose activation was superseded, until the deadline."""
        host, timeout, started, attempts = self._host, self.timeout, current_backend().clock(), 0
        in_doubt = header.repeated  # an earlier attempt of the calling turn may have made this call
        place = Place()  # kept between the attempts, so that later calls do not overtake a repetition
        try:
            while True:
                invocation = placed_invocation(self.reference, method, arguments, signature, header.text(), place)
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
                            text = f"an earlier attempt of {self.reference}.{method} may have been applied"
                            raise kind(f"{text}; the last one failed: {error}") from error
                        raise
                    in_doubt = in_doubt or lost
                place.attempts += 1
                with place.backoff(delay):
                    await anyio.Event().wait()
                header = header._replace(repeated=True)
        finally:
            place.leave()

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
