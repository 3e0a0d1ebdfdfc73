"""The interceptor chain that clients and servers share. Public as :mod:`orbit_net.interceptor`."""

from __future__ import annotations

import logging
from inspect import isfunction
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, Protocol, TypeVar

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.contracts import check_awaitable, completed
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
BuiltIn = TypeVar("BuiltIn", bound="BuiltInInterceptor")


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
        """Intercept ``call``. Await ``next(call)`` to proceed, or raise to reject it."""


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


def check_interceptors(interceptors: object, side: Literal["client", "server"]) -> None:
    """Raise :class:`ConfigurationError` for a class, or for a bundled interceptor that works only on the other side.

    Such an interceptor declares ``_side``. That does not bind its subclasses, which may work on both.
    """
    if not isinstance(interceptors, (list, tuple)):
        return  # compose() reports that
    for interceptor in interceptors:
        if isinstance(interceptor, type):
            # Calling a class with (call, next) works if that makes an awaitable.
            if not hasattr(interceptor, "__await__") and not isfunction(interceptor.__new__):
                name = interceptor.__name__
                raise ConfigurationError(f"the interceptor {name} is a class; pass an instance: {name}(...)")
        elif "_side" in vars(type(interceptor)) and interceptor._side not in (None, side):  # noqa: SLF001
            owner = "Server" if side == "client" else "Channel or a ConnectionPool"
            raise ConfigurationError(
                f"this {type(interceptor).__name__} does not work on a {side}; pass it to a {owner} instead"
            )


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
            pending = hook(message)
            try:
                message = await pending
            except TypeError:
                check_awaitable("an on_send hook", pending)
                raise
        return message

    async def received(self, message: Any) -> Any:
        """Pass an incoming message through the interceptors' ``on_receive`` callbacks, and return the result."""
        for hook in reversed(self.receiving):
            given, pending = message, hook(message)
            try:
                message = await pending
            except TypeError:
                check_awaitable("an on_receive hook", pending)
                raise
            if message is None and given is not None:  # the application would take it for the end of the stream
                name = getattr(hook, "__qualname__", type(hook).__name__)
                raise TypeError(f"the on_receive hook {name} returned None; it must return the message")
        return message

    def ended(self, status: Status, text: str | None) -> None:
        """Run the interceptors' ``on_end`` callbacks once, when the call ends. Their errors are logged, not raised."""
        # The call may be closed by its block, a sender task or the garbage collector.
        if self._ended:
            return
        self._ended = True
        for hook in reversed(self.ending):
            try:
                completed("an on_end hook", hook(status, text))
            except BaseException as error:  # noqa: BLE001 - user code
                reraise_fatal(error)
                _log.error("an on_end hook failed", exc_info=True)
        # Break the reference cycle: most hooks reference their call.
        self.sending, self.receiving, self.ending = [], [], []


class BuiltInInterceptor:
    """The interceptor that each channel and server has, for the listeners of ``grpclib.events.listen``.

    Unlike the user's interceptors it also sees response headers and trailers, and calls that an interceptor rejects.
    Each side adds those events in a subclass.

    Attributes:
        dispatch: The ``__dispatch__`` of the channel or server, on which ``listen`` registers.
        listeners: Empty until then, and always the same object, so that a listener also reaches open calls.
    """

    __slots__ = ("dispatch", "listeners")

    def __init__(self, dispatch: Any = None) -> None:
        self.dispatch = dispatch
        self.listeners = {} if dispatch is None else dispatch._listeners  # noqa: SLF001 - there is no public accessor

    async def dispatch_message(self, message: Any) -> Any:
        """Dispatch ``SendMessage``, and return the message to send."""
        (message,) = await self.dispatch.send_message(message)
        return message

    async def dispatch_reply(self, message: Any) -> Any:
        """Dispatch ``RecvMessage``, and return the message for the application."""
        (message,) = await self.dispatch.recv_message(message)
        return message


class CallHooks(Generic[BuiltIn]):
    """The extension point of a call: the built-in interceptor, followed by the hooks of the user's interceptors.

    Calls share the instance of their channel or server until they get ``own`` hooks. ``sees_messages`` and
    ``sees_metadata`` are false while there is nothing to run, which saves a coroutine for each step.
    """

    __slots__ = ("built_in", "own", "sees_messages", "sees_metadata")

    def __init__(self, built_in: BuiltIn, own: Hooks | None = None) -> None:
        self.built_in = built_in
        self.own = own
        self.sees_metadata: object = built_in.listeners
        self.sees_messages: object = built_in.listeners

    @property
    def sees_sent(self) -> bool:
        """Whether :meth:`sent` may run a hook, which then needs the message object and not only its encoding."""
        return bool(self.built_in.listeners or (self.own is not None and self.own.sending))

    async def sent(self, message: Any) -> Any:
        """Return what to send for an outgoing message."""
        if self.built_in.listeners:
            message = await self.built_in.dispatch_message(message)
        return message if self.own is None else await self.own.sent(message)

    async def received(self, message: Any) -> Any:
        """Return what the application gets for an incoming message."""
        if self.built_in.listeners:
            message = await self.built_in.dispatch_reply(message)
        return message if self.own is None else await self.own.received(message)


@set_module("orbit_net.interceptor")
class Hooked:
    """The base class of calls that accept the interceptor callbacks ``on_send``, ``on_receive`` and ``on_end``."""

    _hooks: CallHooks[Any] = CallHooks(BuiltInInterceptor())
    _request_type: Any
    _reply_type: Any

    def _retype(self, message_type: type[Any], codec: Any) -> bool:
        """Switch both directions to a wire-compatible message class.

        Return False, and change nothing, if hooks or a custom codec expect the method's own types.
        """
        if self._hooks.sees_messages or not getattr(codec, "is_usual", False):
            return False
        self._request_type = self._reply_type = message_type
        return True

    def _own_hooks(self) -> Hooks:
        own = self._hooks.own
        if own is None:
            own = Hooks()
            self._hooks = CallHooks(self._hooks.built_in, own)
        return own

    @property
    def has_message_hooks(self) -> bool:
        """Whether an interceptor or a grpclib event listener sees this call's messages."""
        return bool(self._hooks.sees_messages)

    def on_send(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is sent, and send what it returns."""
        self._own_hooks().sending.append(hook)
        self._hooks.sees_messages = True

    def on_receive(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is received, and give what it returns to the application."""
        self._own_hooks().receiving.append(hook)
        self._hooks.sees_messages = True

    def on_end(self, hook: EndHook) -> None:
        """Call ``hook(status, message)`` once, when the call has ended and is released. It must not block."""
        self._own_hooks().ending.append(hook)
