"""The actor server and client of the Orbit-RS double."""

from __future__ import annotations

import json
from itertools import count
from uuid import uuid4

import anyio

from orbit_net.proto.orbit.shared import (
    AddressableReferenceProto,
    ConnectionInfoResponseProto,
    InvocationRequestProto,
    InvocationResponseErrorProto,
    InvocationResponseProto,
    KeyProto,
    MessageContentProto,
    MessageProto,
    MessageTargetProto,
    MessageTargetProtoUnicast,
    NodeIdProto,
)
from orbit_net.proto.orbit.shared.services import ConnectionServiceBase, ConnectionServiceStub

__all__ = ["OrbitRsClient", "OrbitRsConnection", "OrbitRsRefusal", "dynamic"]

METHODS = {"echo": lambda *arguments: list(arguments), "add": lambda *arguments: sum(arguments)}


class OrbitRsConnection(ConnectionServiceBase):
    """The old version sends every message back with one attempt more; the new one answers invocations alone.

    ``methods`` are functions of the arguments, for actors of every type. ``received`` has every message.
    """

    def __init__(self, version="new", methods=METHODS):
        self.version, self.methods = version, methods
        self.received = []

    async def get_connection_info(self, request):
        return ConnectionInfoResponseProto(node_id=NodeIdProto(key=uuid4().hex, namespace="default"))

    async def open_stream(self, stream):
        """Send headers first, then respond in request order."""
        await stream.send_initial_metadata()
        async for message in stream:
            self.received.append(message)
            answer = self._echo(message) if self.version == "old" else self._invoke(message)
            if answer is not None:
                await stream.send_message(answer)

    def _echo(self, message):
        echo = MessageProto.parse(bytes(message))
        echo.attempts += 1
        return echo

    def _invoke(self, message):
        asked = None if message.content is None else message.content.invocation_request
        if asked is None:
            return None
        try:
            value = InvocationResponseProto(json.dumps(self._call(asked), separators=(",", ":"), sort_keys=True))
            content = MessageContentProto(invocation_response=value)
        except OrbitRsRefusal as refusal:
            error = InvocationResponseErrorProto(description=str(refusal), platform="rust")
            content = MessageContentProto(invocation_response_error=error)
        return MessageProto(message_id=message.message_id, content=content)

    def _call(self, asked):
        try:
            arguments = json.loads(asked.arguments)
        except ValueError:
            what = (
                "expected value at line 1 column 1"
                if asked.arguments
                else "EOF while parsing a value at line 1 column 0"
            )
            raise OrbitRsRefusal(what) from None
        if isinstance(arguments, dict):
            raise OrbitRsRefusal("invalid type: map, expected a sequence at line 1 column 0")
        if not isinstance(arguments, list):
            raise OrbitRsRefusal(f"invalid type: {asked.arguments}, expected a sequence")
        if asked.method not in self.methods:
            raise OrbitRsRefusal(f"Method not found: {asked.method}")
        return self.methods[asked.method](*arguments)


class OrbitRsRefusal(Exception):
    """An ``invocation_response_error`` as an exception."""


def dynamic(values):
    """Return arguments as its client writes them."""
    return json.dumps([{"value": value, "type_name": "dynamic"} for value in values])


class OrbitRsClient:
    """An async context manager that opens a stream, awaits its headers, and sends one request at a time.

    ``ignored`` has the unhandled messages, including every ``ErrorProto``.
    """

    def __init__(self, channel, *, patience=30.0):
        self._stub = ConnectionServiceStub(channel)
        self.patience = patience
        self._ids = count(1)
        self.ignored = []

    async def __aenter__(self):
        self._call = self._stub.open_stream()
        self._stream = await self._call.__aenter__()
        try:
            with anyio.fail_after(self.patience):
                await self._stream.send_request()
                await self._stream.recv_initial_metadata()
        except BaseException as error:
            await self._call.__aexit__(type(error), error, error.__traceback__)
            raise
        return self

    async def __aexit__(self, *error):
        if error[0] is None:
            await self._stream.end()
            while (message := await self._stream.recv_message()) is not None:
                self.ignored.append(message)
        return await self._call.__aexit__(*error)

    async def invoke(self, actor_type, key, method, *values):
        """Return the result. Raises :class:`OrbitRsRefusal` or TimeoutError."""
        number = next(self._ids)
        await self._stream.send_message(_question(number, actor_type, key, method, dynamic(values)))
        with anyio.fail_after(self.patience):
            while (message := await self._stream.recv_message()) is not None:
                content = message.content
                if message.message_id == number and content is not None:
                    if content.invocation_response is not None:
                        return json.loads(content.invocation_response.value)
                    if content.invocation_response_error is not None:
                        raise OrbitRsRefusal(content.invocation_response_error.description)
                self.ignored.append(message)
        raise OrbitRsRefusal("the stream ended")


def _question(number, actor_type, key, method, arguments):
    """Build a request with no source, addressed to any serving node."""
    invocation = InvocationRequestProto(
        reference=AddressableReferenceProto(addressable_type=actor_type, key=KeyProto(string_key=key)),
        method=method,
        arguments=arguments,
    )
    server = MessageTargetProtoUnicast(target=NodeIdProto(key="server", namespace="default"))
    return MessageProto(
        message_id=number,
        target=MessageTargetProto(unicast_target=server),
        content=MessageContentProto(invocation_request=invocation),
    )
