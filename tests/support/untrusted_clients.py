"""Untrusted clients that send arbitrary messages to an actor node from fake remote addresses."""

from contextlib import asynccontextmanager
from itertools import count

from anyio.abc import ByteStream, SocketAttribute

from orbit_net._rpc.http2.deframer import CompressedMessage
from orbit_net.client import Channel
from orbit_net.codec import Codec
from orbit_net.proto.orbit.shared import (
    AddressableReferenceProto,
    InvocationReasonProto,
    InvocationRequestProto,
    KeyProto,
    MessageContentProto,
    MessageProto,
    NodeIdProto,
)
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub

MIB = 1_048_576
SECRET = "what the nodes of this cluster know"

_ports = count(1_000)


class _From(ByteStream):
    """The server end of a connection, with a fake peer address."""

    def __init__(self, stream, host):
        self._stream = stream
        self._host = host

    @property
    def extra_attributes(self):
        return {SocketAttribute.remote_address: lambda: (self._host, 4_711)}

    async def receive(self, max_bytes=65_536):
        return await self._stream.receive(max_bytes)

    async def send(self, item):
        await self._stream.send(item)

    async def send_eof(self):
        await self._stream.send_eof()

    async def aclose(self):
        await self._stream.aclose()


class Bytes(Codec):
    """Sends bytes as they are, and other messages as protobuf."""

    def encode(self, message, message_type):
        return message if isinstance(message, bytes) else super().encode(message, message_type)


@asynccontextmanager
async def outsider(wires, node, host="10.66.0.1", **options):
    """Yield a client at ``host`` that is connected to a node of :func:`support.cluster.cluster`."""
    target = f"{node.node_id.key}:{next(_ports)}"
    wires.serve(target, lambda stream: node.server.serve_stream(_From(stream, host)))
    async with Channel(target, codec=Bytes(), connector=wires.connector(target), **options) as channel:
        yield ConnectionServiceStub(channel)


def node_id(name):
    """Return a name on the wire."""
    return None if name is None else NodeIdProto(key=name, namespace="default")


def invocation(
    number,
    key,
    method="add",
    arguments="[1]",
    *,
    kind="Ledger",
    source=None,
    rerouted=False,
    declined=(),
    callers=(),
    **fields,
):
    """Return an invocation request."""
    request = InvocationRequestProto(
        reference=AddressableReferenceProto(kind, KeyProto(string_key=key)),
        method=method,
        arguments=arguments,
        reason=InvocationReasonProto(int(rerouted)),
        declined=[node_id(name) for name in declined],
        callers=[AddressableReferenceProto(kind, KeyProto(string_key=caller)) for caller in callers],
    )
    content = MessageContentProto(invocation_request=request)
    return MessageProto(message_id=number, source=node_id(source), content=content, **fields)


def compressed(message, data):
    """Return a message as a compressed one, given what compresses its bytes."""
    return CompressedMessage(data(Codec().encode(message, type(message))))


async def answers_to(stub, *messages):
    """Send requests on a new stream, and return the responses by message ID."""
    answers = {}
    async with stub.open_stream(timeout=60) as stream:
        for message in messages:
            await stream.send_message(message)
        await stream.end()
        async for answer in stream:
            answers[answer.message_id] = answer.content
    return answers
