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
    """The call interface that both client and server interceptors receive."""

    @property
    def method(self) -> str:
        """The path of the method: ``/package.Service/Method``."""

    @property
    def metadata(self) -> Metadata:
        """The request metadata. An interceptor may change it before it calls ``next``."""

    @property
    def deadline(self) -> Deadline | None:
        """The call's deadline, or None. An interceptor may set it before it calls ``next``."""

    @deadline.setter
    def deadline(self, deadline: Deadline) -> None: ...

    def on_send(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is sent, and send what it returns."""

    def on_receive(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is received, and give what it returns to the application."""

    def on_end(self, hook: EndHook) -> None:
        """Call ``hook(status, message)`` once, when the call has ended and is released. It must not block."""


@set_module("orbit_net.interceptor")
class Interceptor(Protocol[CallType]):
    """An async callable ``(call, next)`` that wraps a call. See :mod:`orbit_net.interceptor`."""

    def __call__(self, call: CallType, next: Callable[[CallType], Awaitable[None]], /) -> Awaitable[None]:  # noqa: A002
        """Intercept ``call``. Await ``next(call)`` once to proceed, or raise to reject it."""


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
    """Chain ``interceptors``, the first one outermost, around ``last``. Return None if there are none.

    Raises :class:`ConfigurationError` unless ``interceptors`` is a list or tuple of callables.
    """
    chain = last
    given: Any = interceptors
    # A single interceptor may itself be iterable.
    if not isinstance(given, (list, tuple)):
        raise invalid_argument("interceptors", interceptors, "a list or tuple of interceptors")
    for interceptor in reversed(interceptors):
        if not callable(interceptor):
            raise ConfigurationError(f"{interceptor!r} is not an interceptor: it must be callable with (call, next)")
        chain = _Link(interceptor, chain)
    return chain if interceptors else None


@set_module("orbit_net.interceptor")
class Hooks:
    """The ``on_send``, ``on_receive`` and ``on_end`` callbacks that interceptors have registered on one call."""

    __slots__ = ("_ended", "ending", "receiving", "sending")

    def __init__(self) -> None:
        self.sending: list[MessageHook] = []
        self.receiving: list[MessageHook] = []
        self.ending: list[EndHook] = []
        self._ended = False

    async def sent(self, message: Any) -> Any:
        """Pass an outgoing message through the interceptors' ``on_send`` callbacks, and return the result."""
        for hook in self.sending:
            message = await hook(message)
        return message

    async def received(self, message: Any) -> Any:
        """Pass an incoming message through the interceptors' ``on_receive`` callbacks, and return the result."""
        for hook in reversed(self.receiving):
            message = await hook(message)
        return message

    def ended(self, status: Status, text: str | None) -> None:
        """Run the interceptors' ``on_end`` callbacks once, when the call ends. Their errors are logged, not raised."""
        # The call may be closed by its block, a sender task or the garbage collector.
        if self._ended:
            return
        self._ended = True
        for hook in reversed(self.ending):
            try:
                hook(status, text)
            except BaseException as error:  # noqa: BLE001 - user code
                reraise_fatal(error)
                _log.error("an on_end hook failed", exc_info=True)
        # Break the reference cycle: most hooks reference their call.
        self.sending, self.receiving, self.ending = [], [], []


@set_module("orbit_net.interceptor")
class Hooked:
    """The base class of calls that accept the interceptor callbacks ``on_send``, ``on_receive`` and ``on_end``."""

    _hooks: Hooks | None = None
    _request_type: Any
    _reply_type: Any

    @property
    def _watched(self) -> bool:
        """Whether any message hook is registered."""
        hooks = self._hooks
        return hooks is not None and bool(hooks.sending or hooks.receiving)

    def _retype(self, message_type: type[Any], codec: Any, listeners: object) -> bool:
        """Switch both directions to a wire-compatible message class.

        Return False, and change nothing, if hooks, listeners or a custom codec expect the method's own types.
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
        """Call ``hook(status, message)`` once, when the call has ended and is released. It must not block."""
        self._hooked().ending.append(hook)
