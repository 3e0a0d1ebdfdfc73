"""Queues the response messages that ``send_nowait`` and ``broadcast`` cannot send immediately.

Such a message is called an *offer*. It has to wait if an earlier send on its call is still pending, or if an
interceptor has hooks on the call.

The hooks are the ``on_send`` functions of interceptors. They run later, after ``send_nowait`` or ``broadcast`` has
returned. A hook may change the message, so each call's hooks get their own copy of it. A hook may also look up the
current call, so it runs in the context of the call that the message is sent on.
"""

from __future__ import annotations

from copy import deepcopy
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._rpc.senders import Senders

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextvars import Context


def snapshot(message: Any, message_type: Any, data: bytes, codec: Any) -> Callable[[], Any]:
    """Return a function that makes copies of ``message`` as it is now. ``data`` is its encoding by ``codec``."""
    if hasattr(message_type, "FromString") and isinstance(message, message_type):
        is_binary = getattr(codec, "is_usual", False)
        return partial(message_type.FromString, data if is_binary else message.SerializeToString())
    return partial(deepcopy, deepcopy(message))


class Offer(NamedTuple):
    """A message of ``size`` bytes that no task waits for. ``send()`` queues it, and runs in ``context``."""

    send: Callable[[], Awaitable[None]]
    size: int
    context: Context


class ResponseSenders(Senders):
    """The senders of a server call, with offers in the same queue. A task sends the offers at its front.

    Attributes:
        offered: The bytes of the offers, which the caller bounds.
        in_hooks: The sends that needed no turn and are passing the hooks. They precede all offers.
        ending: Whether the trailers are waiting, so that a further offer would be lost.
    """

    __slots__ = ("_scope", "_task", "ending", "in_hooks", "offered")

    def __init__(self) -> None:
        super().__init__()
        self.offered = self.in_hooks = 0
        self.ending = False
        self._scope: anyio.CancelScope | None = None
        self._task: object = None

    def offer(self, offer: Offer) -> None:
        """Queue ``offer`` behind the earlier messages. Does not block."""
        self.waiting.append(offer)
        self.offered += offer.size
        self.advance()

    def advance(self) -> None:
        """Give the turn to the first sender or offer, unless it has it."""
        if (first := self._first_offer()) is None:
            super().advance()
        elif self._scope is None and not self.in_hooks:
            self._scope = anyio.CancelScope()
            self._task = first.context.copy().run(current_backend().spawn, self._send_offers, self._scope)

    def _first_offer(self) -> Offer | None:
        return first if self.waiting and isinstance(first := self.waiting[0], Offer) else None

    async def _send_offers(self, scope: anyio.CancelScope) -> None:
        self.holder = id(current_backend().current_task())
        try:
            with scope:
                while not scope.cancel_called and (offer := self._first_offer()) is not None:
                    await offer.send()
                    self.offered -= self.waiting.popleft().size
        finally:
            self._scope = self.holder = None
            if scope.cancel_called or self._first_offer() is not None:
                self.close()
            self.advance()

    async def flush(self) -> None:
        """Wait until the earlier messages are queued on the stream, so that the trailers follow them."""
        if self.waiting:
            self.ending = True
            try:
                async with self.turn():
                    pass
            finally:
                self.ending = False

    def close(self) -> None:
        """Discard the offers, because the call has ended."""
        if self._scope is not None:
            self._scope.cancel()
        elif self.offered:
            senders = [one for one in self.waiting if not isinstance(one, Offer)]
            self.waiting.clear()
            self.waiting.extend(senders)
            self.offered = 0
            self.advance()
