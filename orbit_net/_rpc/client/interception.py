"""A call on its path through the interceptors of its channel."""

from __future__ import annotations

from typing import TYPE_CHECKING

from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import let_through
from orbit_net._rpc.client.outgoing_call import OutgoingCall
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import ConnectError, OrbitError, RpcError
from orbit_net.status import Status, status_in

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from logging import Logger

    from orbit_net._rpc.client.outgoing_call import InterceptedCall
    from orbit_net._rpc.client.retry.retriable_call import RetriableCall
    from orbit_net._rpc.transport.timers import Timers


class Interception:
    """Runs the chain once, in the operation that opens the call; others that need the call open wait for its end.

    The one cancel scope is entered and left within that operation. It holds the call's deadline over the interceptors,
    which may wait for whatever they like. Cancellation while they run ends the call, because what they have done so far
    cannot be done again.
    """

    __slots__ = ("_attempt", "_call", "_changed", "_over", "_stream", "_timers", "_until")

    def __init__(self, stream: InterceptedCall, attempt: RetriableCall, timers: Timers) -> None:
        self._stream = stream
        self._attempt = attempt
        self._call = OutgoingCall(stream, attempt, timers.new_scope())
        self._timers = timers
        self._until = attempt.deadline
        self._over = False
        self._changed = Signal()

    async def run(self, chain: Callable[[OutgoingCall], Awaitable[None]]) -> None:
        """Open the call, or end it and raise why."""
        attempt, call = self._attempt, self._call
        # Nearly all have gone on before it is due, and a scope with a deadline costs half as much again as one without.
        timer = None if self._until is None else self._timers.add(self._until, self)
        refusal: Exception | None = None
        try:
            with call.scope:
                await chain(call)
        except Exception as error:
            refusal = self._refusal(error)
            self._stream.fail_by(refusal)
            # As it is, so that its traceback begins in the interceptor and not here.
            if refusal is error:
                raise
            raise refusal from error
        except BaseException:
            # Some interceptors have run and some have not; running them again could count, sign or log the call twice.
            attempt.end_by(Failure(Status.CANCELLED, "the call was cancelled while it was being opened", urgent=True))
            raise
        finally:
            del refusal  # which would hold this frame, and be held by it
            if timer is not None:
                self._timers.cancel(timer)
            self._over = True
            self._changed.set()
        if call.scope.cancelled_caught:
            # By its deadline, which is the call's. Where stop() did it, the call keeps the reason that it got there.
            raise attempt.fail(attempt.too_late())
        # It would be a call without a request, whose user waits for an answer to nothing.
        if not call.opened:
            raise attempt.fail(Failure(Status.INTERNAL, "an interceptor neither went on nor refused the call"))

    @staticmethod
    def _refusal(error: Exception) -> Exception:
        """Return what the user sees of an exception of the chain: grpclib's as ours, all others as they are."""
        if not isinstance(error, GRPCError):
            return error
        said = status_in(error)
        if said is None:
            return RpcError(Status.UNKNOWN, "an interceptor refused the call with what is no status, or no text")
        # OK without a reply would look like a success of a call that was never made.
        if said[0] is Status.OK:
            return RpcError(Status.INTERNAL, "an interceptor refused the call with the status OK")
        return error if isinstance(error, RpcError) and error.status is said[0] else RpcError(*said)

    async def wait(self) -> None:
        """Wait until the chain has ended; whether the call is open is the caller's to see."""
        while not self._over:
            await self._changed.wait()

    def expire(self) -> None:
        """The deadline that the call came with has passed; one that an interceptor has set is that of the scope."""
        if self._attempt.deadline == self._until:
            self._call.scope.cancel()

    def stop(self) -> None:
        """Cancel the interceptors, if they are still running, and end the call."""
        if not self._over:
            self._attempt.end_by(Failure(Status.CANCELLED, "the call was left while it was being opened", urgent=True))
            self._call.scope.cancel()


def contained(error: BaseException, peer: object, log: Logger) -> OrbitError:
    """Return why a call to ``peer`` has failed, for tasks that make calls for everybody.

    What an interceptor has raised reaches the caller of a call as it is. Where there is none it is logged, and only its
    kind is told. Raises what :mod:`orbit_net._base.aio.user_errors` lets through.
    """
    if isinstance(error, OrbitError):
        return error
    let_through(error)
    log.error("a call to %s has failed", peer, exc_info=error)
    return ConnectError(f"no call to {peer}: an interceptor failed with {type(error).__name__}")
