"""The interceptor chain that clients and servers share. Public as :mod:`orbit_net.interceptor`."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, TypeVar

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from grpclib.const import Status
    from grpclib.metadata import Deadline

    from orbit_net._rpc.http2.metadata import Metadata

    MessageHook = Callable[[Any], Awaitable[Any]]
    EndHook = Callable[[Status, str | None], None]


_log: Final = logging.getLogger("orbit_net.interceptor")

CallType = TypeVar("CallType")


@set_module("orbit_net.interceptor")
class Call(Protocol):
    """What an interceptor for both sides can rely on."""

    @property
    def method(self) -> str:
        """The path of the method: ``/package.Service/Method``."""

    @property
    def metadata(self) -> Metadata:
        """The metadata of the request; may be changed before ``next``."""

    @property
    def deadline(self) -> Deadline | None:
        """When the call ends at the latest; may be set before ``next``."""

    @deadline.setter
    def deadline(self, deadline: Deadline) -> None: ...

    def on_send(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is sent, and send what it returns."""

    def on_receive(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is received, and give what it returns to the application."""

    def on_end(self, hook: EndHook) -> None:
        """Call ``hook(status, text)`` once, when the call is over and has been let go. It must not block."""


@set_module("orbit_net.interceptor")
class Interceptor(Protocol[CallType]):
    """See :mod:`orbit_net.interceptor`. Any function or object of this shape will do."""

    def __call__(self, call: CallType, next: Callable[[CallType], Awaitable[None]], /) -> Awaitable[None]:  # noqa: A002
        """Do something around ``next(call)``."""


class _Link(Generic[CallType]):
    __slots__ = ("_interceptor", "_next")

    def __init__(self, interceptor: Interceptor[CallType], following: Callable[[CallType], Awaitable[None]]) -> None:
        self._interceptor = interceptor
        self._next = following

    def __call__(self, call: CallType) -> Awaitable[None]:
        return self._interceptor(call, self._next)


def compose(
    interceptors: Sequence[Interceptor[CallType]], last: Callable[[CallType], Awaitable[None]]
) -> Callable[[CallType], Awaitable[None]] | None:
    """Return one function that goes through ``interceptors`` in their order and ends in ``last``; None without any.

    Raises :class:`ConfigurationError` for one that cannot be called, and for one that is in no list.
    """
    chain = last
    given: Any = interceptors
    # A single interceptor may be iterable too, and would be taken for its parts.
    if not isinstance(given, (list, tuple)):
        raise invalid_argument("interceptors", interceptors, "a list or tuple of interceptors")
    for interceptor in reversed(interceptors):
        if not callable(interceptor):
            raise ConfigurationError(f"{interceptor!r} is no interceptor: it must be called with (call, next)")
        chain = _Link(interceptor, chain)
    return chain if interceptors else None


@set_module("orbit_net.interceptor")
class Hooks:
    """What the interceptors of one call want to be told."""

    __slots__ = ("_ended", "ending", "receiving", "sending")

    def __init__(self) -> None:
        self.sending: list[MessageHook] = []
        self.receiving: list[MessageHook] = []
        self.ending: list[EndHook] = []
        self._ended = False

    async def sent(self, message: Any) -> Any:
        """Return what is to be sent in place of ``message``."""
        for hook in self.sending:
            message = await hook(message)
        return message

    async def received(self, message: Any) -> Any:
        """Return what is to be received in place of ``message``."""
        for hook in reversed(self.receiving):
            message = await hook(message)
        return message

    def ended(self, status: Status, text: str | None) -> None:
        """Tell the end, once. A hook that fails is logged: the call is over, and nobody is left to be told.

        Raises only what :mod:`orbit_net._base.aio.user_errors` lets through.
        """
        # A call is closed by the block, by a sender, or by the collector, whoever is first.
        if self._ended:
            return
        self._ended = True
        for hook in reversed(self.ending):
            try:
                hook(status, text)
            except BaseException as error:  # noqa: BLE001 - the reason is above
                reraise_fatal(error)
                _log.error("an on_end hook failed", exc_info=True)
        # Nearly every hook knows its call, which would be held by what it holds.
        self.sending, self.receiving, self.ending = [], [], []


@set_module("orbit_net.interceptor")
class Hooked:
    """A call that can have hooks; ``_hooks`` is None until the first."""

    _hooks: Hooks | None = None
    _request_type: Any
    _reply_type: Any

    @property
    def _watched(self) -> bool:
        """Whether a hook is told of each message."""
        hooks = self._hooks
        return hooks is not None and bool(hooks.sending or hooks.receiving)

    def _retype(self, message_type: type[Any], codec: Any, listeners: object) -> bool:
        """Send and receive messages of another class from now on, with the same bytes, if nobody else sees them.

        Return False, without an effect, where hooks, listeners or a codec of the user's expect those of the method.
        """
        if self._watched or listeners or not getattr(codec, "is_usual", False):
            return False
        self._request_type = self._reply_type = message_type
        return True

    def _hooked(self) -> Hooks:
        if self._hooks is None:
            self._hooks = Hooks()
        return self._hooks

    def on_send(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is sent, and send what it returns."""
        self._hooked().sending.append(hook)

    def on_receive(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is received, and give what it returns to the application."""
        self._hooked().receiving.append(hook)

    def on_end(self, hook: EndHook) -> None:
        """Call ``hook(status, text)`` once, when the call is over and has been let go. It must not block."""
        self._hooked().ending.append(hook)
