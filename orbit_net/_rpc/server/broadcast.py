"""Sends one message to many streams, and encodes and compresses it only once.

A subscriber with hooks on messages costs a copy and an encoding of its own.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from orbit_net._rpc.http2 import compression
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._rpc.server.call import ServerStream

Call = TypeVar("Call", bound="ServerStream[Any, Any]")


def broadcast(message: Any, calls: Iterable[Call], *, compress: bool = True, max_queued: int = 1_048_576) -> list[Call]:
    """Queue one message on many calls, like :meth:`~ServerStream.send_nowait`, and return those that did not take it.

    The message is encoded once per format and compressed once per algorithm. Only a call with an interceptor that sees
    messages gets a copy, and encodes that. If encoding raises an error, no call gets the message.
    """
    encoded: dict[tuple[int, Any], bytes] = {}
    calls, found = list(calls), []
    for call in calls:
        state = call._call_state
        key = id(state.context), state.reply_type
        if (data := encoded.get(key)) is None or not state.server_streaming:
            if not state.context.timers.is_home():
                raise LocalProtocolError("broadcast() must be called in the thread of the server's event loop")
            if not state.finished:
                data = encoded[key] = state.encode(message)
        found.append(data)
    compressed: dict[tuple[bytes, str], bytes] = {}
    copies: dict[tuple[int, Any], Callable[[], Any]] = {}
    refused = []
    for call, data in zip(calls, found, strict=True):
        state = call._call_state
        if data is None or not state.has_room(max_queued):
            refused.append(call)
        elif state.hooks.sees_messages:
            if (key := (id(state.context), state.reply_type)) not in copies:
                copies[key] = state.snapshot(message, data)
            state.offer(data, copies[key], compress, call)
        else:
            if compress and (name := state.compression) is not None:
                if (data, name) not in compressed:
                    compressed[data, name] = compression.compress(data, name)
                data = compressed[data, name]
            state.offer(data, None, False, call)
    return refused
