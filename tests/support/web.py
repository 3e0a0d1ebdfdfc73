"""Web clients for each transport of a server, in memory, and a service for them to call."""

import json
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import anyio
import h11
from grpclib.const import Cardinality, Handler

from orbit_net.compiler import load_protos
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest as Text
from orbit_net.server import AsgiApplication, Server, Service, current_call
from orbit_net.testing import memory_pair
from support.everything.google.protobuf import Value
from support.rawpeer import RawPeer
from support.timeouts import HANG

TRANSPORTS = ["http1", "http2", "asgi"]
JSON = {"content-type": "application/json"}


class Notes(Service):
    """Echoes a ``Text``, whose one field is ``service``. ``hook(call)`` runs first; ``calls`` has the paths."""

    def __init__(self, hook=None):
        self.hook = hook
        self.calls = []

    async def echo(self, request):
        self.calls.append(current_call().method)
        if self.hook is not None:
            await self.hook(current_call())
        return request

    async def repeat(self, request):
        yield request
        yield await self.echo(request)

    async def join(self, requests):
        return await self.echo(Text(service="".join([request.service async for request in requests])))

    def __mapping__(self):
        unary = self._unary_unary(self.echo)
        return {
            "/test.Notes/Write": Handler(unary, Cardinality.UNARY_UNARY, Text, Text),
            "/test.Notes/Read": Handler(unary, Cardinality.UNARY_UNARY, Text, Text),
            "/test.Notes/Put": Handler(unary, Cardinality.UNARY_UNARY, Text, Text),
            "/test.Notes/Value": Handler(unary, Cardinality.UNARY_UNARY, Value, Value),
            "/test.Notes/Repeat": Handler(self._unary_stream(self.repeat), Cardinality.UNARY_STREAM, Text, Text),
            "/test.Notes/Join": Handler(self._stream_unary(self.join), Cardinality.STREAM_UNARY, Text, Text),
        }

    def __descriptors__(self):
        from google.protobuf.descriptor_pb2 import FileDescriptorProto

        levels = {"Read": "NO_SIDE_EFFECTS", "Put": "IDEMPOTENT"}
        methods = [{"name": name, "options": {"idempotency_level": level}} for name, level in levels.items()]
        service = {"name": "Notes", "method": [*methods, {"name": "Write"}]}
        return (FileDescriptorProto(name="notes.proto", package="test", service=[service]).SerializeToString(),)


@cache
def files_protos():
    proto = Path(__file__).parents[1] / "rpc/server/web/files.proto"
    return load_protos(proto, proto.parent)


def files(hook=lambda call: None):
    """Return the service of files.proto. ``hook(call)`` runs first. A stream of notes ends as its text tells it to."""
    protos = files_protos()

    class Files(protos.files.services.FilesBase):
        async def get(self, request):
            hook(current_call())
            request.labels = dict(current_call().http.cookies)
            return request

        async def watch(self, request):
            await anyio.sleep(request.byte_count)
            yield request
            hook(current_call())
            if request.text == "forever":
                await anyio.sleep_forever()

        async def stat(self, request):
            current_call().http.add_header("x-stat", "1")
            return request

        async def mirror(self, request):
            return request

        async def download(self, request):
            hook(current_call())
            for at in range(0, request.byte_count, 65_536):
                yield protos.google.api.HttpBody("image/png", bytes(min(65_536, request.byte_count - at)))
            if request.text == "fail":
                current_call().abort(15)

        async def upload(self, requests):
            size = 0
            async for piece in requests:
                size += len(piece.file.data)
            return protos.files.Note(text=f"{piece.name} {piece.file.content_type}", byte_count=size)

    return Files()


@dataclass
class Response:
    status: int
    headers: dict
    body: bytes
    trailers: dict | None = None

    @property
    def json(self):
        return json.loads(self.body)

    @property
    def envelopes(self):
        return envelopes(self.body)


def envelopes(body):
    """Return the flags and the content of each envelope."""
    found = []
    while body:
        end = 5 + int.from_bytes(body[1:5], "big")
        found.append((body[0], body[5:end]))
        body = body[end:]
    return found


def _text(fields):
    found = {}
    for name, value in fields:
        name, value = (each.decode() if isinstance(each, bytes) else each for each in (name, value))
        found[name] = f"{found[name]}, {value}" if name in found else value
    return found


class Client:
    """Sends one request at a time."""

    async def request(self, method, path, headers=None, body=b""):
        await self.send(method, path, headers or {}, body)
        return await self.response()

    async def post(self, name, body=b"{}", headers=JSON):
        return await self.request("POST", f"/test.Notes/{name}", headers, body)


class Http1Client(Client):
    def __init__(self, stream):
        self.stream = stream
        self._unread = b""
        self._method = "GET"

    async def send(self, method, path, headers, body):
        self._method = method
        fields = {"host": "test", "content-length": len(body), **headers}
        lines = [f"{method} {path} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items()), "", ""]
        await self.stream.send("\r\n".join(lines).encode() + body)

    async def response(self):
        http = h11.Connection(h11.CLIENT)
        http.send(h11.Request(method=self._method, target="/", headers=[("host", "test")]))
        http.send(h11.EndOfMessage())
        if self._unread:
            http.receive_data(self._unread)
        head, body = None, b""
        while not isinstance(event := http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                http.receive_data(await anext(self.stream, b""))
            elif isinstance(event, h11.Data):
                body += event.data
            else:
                head = event
        self._unread = http.trailing_data[0]
        return Response(head.status_code, _text(head.headers), body)

    async def is_closed(self):
        return not self._unread and await anext(self.stream, None) is None

    async def disconnect(self):
        await self.stream.aclose()


class Http2Client(Client):
    def __init__(self, stream):
        self.peer = RawPeer(stream)
        self._stream = stream
        self._id = -1

    async def send(self, method, path, headers, body):
        if self._id < 0:
            await self.peer.begin()
        self._id += 2
        fields = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "test"), *headers.items()]
        parts = [self.peer.data(self._id, body[at : at + 16_384]) for at in range(0, len(body), 16_384)]
        await self.peer.send(self.peer.headers(self._id, fields), *parts, self.peer.data(self._id, end=True))

    async def response(self):
        headers, body, trailers = await self.peer.response(self._id)
        headers = _text((headers or trailers).items())
        return Response(int(headers.pop(":status")), headers, body, trailers and _text(trailers.items()))

    async def disconnect(self):
        await self._stream.aclose()


class AsgiClient(Client):
    def __init__(self, application, tasks):
        self.application = application
        self.scope = {}
        self._tasks = tasks

    async def send(self, method, target, headers, body):
        path, _, query = target.partition("?")
        fields = [
            (name.encode(), value.encode()) for name, value in {"content-length": str(len(body)), **headers}.items()
        ]
        scope = {"type": "http", "method": method, "path": path, "query_string": query.encode(), "headers": fields}
        scope["raw_path"] = path.encode()
        events, sent = [{"type": "http.request", "body": body}], []
        self._sent, self._gone, self._done = sent, anyio.Event(), anyio.Event()

        async def receive():
            if not events:
                await self._gone.wait()
            return events.pop() if events else {"type": "http.disconnect"}

        async def send(message):
            sent.append(message)

        async def run():
            await self.application({**scope, "client": ["192.0.2.1", 7], **self.scope}, receive, send)
            self._done.set()

        self._tasks.start_soon(run)

    async def response(self):
        await self._done.wait()
        head, *rest = self._sent
        trailers = _text(rest.pop()["headers"]) if head["trailers"] else None
        assert [part["more_body"] for part in rest] == [True] * (len(rest) - 1) + [False]
        return Response(head["status"], _text(head["headers"]), b"".join(part["body"] for part in rest), trailers)

    async def disconnect(self):
        self._gone.set()


@asynccontextmanager
async def web_client(transport, *services, web=True, seconds=HANG, **options):
    """Give a client of the services. Its ``server`` is the server or the ASGI application."""
    services = services or [Notes()]
    with anyio.fail_after(seconds):
        if transport == "asgi":
            server = AsgiApplication(services, web=web, **options)
        else:
            server = Server(services, web=web, **options)
        async with server, anyio.create_task_group() as tasks:
            if transport == "asgi":
                client = AsgiClient(server, tasks)
            else:
                ours, theirs = memory_pair()
                tasks.start_soon(server.serve_stream, theirs)
                client = (Http1Client if transport == "http1" else Http2Client)(ours)
            client.server = server
            yield client
            with suppress(AttributeError):  # an ASGI client that has sent nothing
                await client.disconnect()
