"""A call with one reply: what is awaited for it, and what tells more about it."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Coroutine, Generator, Mapping
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar

from orbit_net._base.public import set_module
from orbit_net._rpc.client.call_facts import CallFacts

if TYPE_CHECKING:
    from types import TracebackType

    from orbit_net._rpc.client.call import ClientStream


Request = TypeVar("Request")
Reply = TypeVar("Reply")


@set_module("orbit_net.client")
class UnaryCall(CallFacts, Coroutine[Any, Any, Reply], Generic[Reply]):
    """A call with one reply, which is had by awaiting it, once.

    It begins when it is awaited, or run as a task: it is a coroutine, as that of an ``async def``. Raises
    :class:`~orbit_net.errors.RpcError` when the call fails. Cancelling the task cancels the call.

    Example::

        call = GreeterStub(channel).say(Hello(name="Ada"))
        reply = await call
        print(call.peer, call.trailing_metadata)
    """

    __slots__ = ("_reply",)

    def __init__(self, call: ClientStream[Any, Any], reply: Coroutine[Any, Any, Reply]) -> None:
        self._call = call
        self._reply = reply

    def __await__(self) -> Generator[Any, Any, Reply]:
        return self._reply.__await__()

    def send(self, value: Any) -> Any:
        """Take a step, as event loops do."""
        return self._reply.send(value)

    def throw(self, kind: Any, value: BaseException | object = None, trace: TracebackType | None = None) -> Any:
        """Take a step by an exception, as event loops do."""
        return self._reply.throw(kind) if value is None else self._reply.throw(kind, value, trace)

    def close(self) -> None:
        """Give the call up, whether it has begun or not."""
        self._reply.close()

    if not TYPE_CHECKING:  # which would take any name for an attribute

        def __getattr__(self, name: str) -> NoReturn:
            reason = f"a UnaryCall has no attribute {name!r}; if its reply has, 'await' the call first"
            raise AttributeError(reason, name=name, obj=self)

    def __repr__(self) -> str:
        return f"<UnaryCall of {self._call!r}>"


async def reply_to(call: ClientStream[Request, Reply], request: Request) -> Reply:
    """Make a call of one request and one reply."""
    async with call:
        await call.send_message(request, end=True)
        reply = await call.recv_message()
    # Outside of the block: leaving it has looked at the status, so a reply whose trailers say INTERNAL is no reply.
    assert reply is not None  # a call without its one reply has raised
    return reply


reply_to.__qualname__ = "UnaryCall"  # Python's warning of a call that was never awaited names it


def mark_as_awaited(methods: Mapping[str, Any]) -> None:
    """Let ``iscoroutinefunction`` be true of the methods that return a :class:`UnaryCall`.

    :mod:`unittest.mock` asks for it, to make of a stub a mock whose methods can be awaited.
    """
    for method in methods.values():
        if inspect.isfunction(method) and str(method.__annotations__.get("return", "")).startswith("UnaryCall["):
            _mark(method)


def _mark(method: Callable[..., Any]) -> None:
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(method)
    # Before Python 3.12 the mark is asyncio's; whoever asks for it has imported that.
    elif (coroutines := sys.modules.get("asyncio.coroutines")) is not None:
        method._is_coroutine = coroutines._is_coroutine  # type: ignore[attr-defined]  # noqa: SLF001
