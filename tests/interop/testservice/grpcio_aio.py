"""TestService on ``grpc.aio``: a server, and a blocking view of a channel, so that the same cases run on it."""

import time
from contextlib import asynccontextmanager, contextmanager
from functools import partial

import anyio
import grpc

from . import cases
from .grpcio_client import OPTIONS, GrpcioClient
from .grpcio_codec import RAW, encode
from .grpcio_server import Service


@asynccontextmanager
async def aio_server(theirs, credentials):
    """Give the port of a running server."""
    server = grpc.aio.server(handlers=_AioService(theirs).handlers(), options=[RAW])
    address = "127.0.0.1:0"
    port = server.add_secure_port(address, credentials) if credentials else server.add_insecure_port(address)
    await server.start()
    try:
        yield port
    finally:
        await server.stop(0)


class _AioService(Service):
    async def empty(self, came, context):
        return self.m.Empty()

    async def unary(self, came, context):
        request = came.message
        await _prepare(request, context)
        await _check_compressed(came, context)
        if request.HasField("orca_per_query_report"):
            report = cases.load_report(self.orca, request.orca_per_query_report)
            context.set_trailing_metadata(((cases.LOAD_KEY, encode(report)),))
        if request.response_compressed.value:
            context.set_compression(grpc.Compression.Gzip)
        return self.m.SimpleResponse(payload=cases.zeros(self.m, request.response_size))

    async def cacheable(self, came, context):
        await context.send_initial_metadata((("cache-control", "max-age=60, public"),))
        return self.m.SimpleResponse(payload=self.m.Payload(body=b"%d" % time.time_ns()))

    async def output(self, came, context):
        if any(wanted.compressed.value for wanted in came.message.response_parameters):
            context.set_compression(grpc.Compression.Gzip)
        await self._write(came.message, context)

    async def input(self, requests, context):
        total = 0
        async for came in requests:
            await _check_compressed(came, context)
            total += len(came.message.payload.body)
        return self.m.StreamingInputCallResponse(aggregated_payload_size=total)

    async def full_duplex(self, requests, context):
        is_first = True
        async for request, _ in requests:
            if is_first:
                await _prepare(request, context)
            is_first = False
            if request.HasField("orca_oob_report"):
                self.report = cases.load_report(self.orca, request.orca_oob_report)
            await self._write(request, context)

    async def load(self, came, context):
        while True:
            yield self.report
            await anyio.sleep(came.message.report_interval.ToTimedelta().total_seconds())

    async def _write(self, request, context):
        for wanted in request.response_parameters:
            await anyio.sleep(wanted.interval_us / 1e6)
            if not wanted.compressed.value:
                context.disable_next_message_compression()
            await context.write(self.m.StreamingOutputCallResponse(payload=cases.zeros(self.m, wanted.size)))


async def _prepare(request, context):
    metadata = dict(tuple(context.invocation_metadata()))
    if cases.TRAILING_KEY in metadata:
        context.set_trailing_metadata(((cases.TRAILING_KEY, metadata[cases.TRAILING_KEY]),))
    if request.response_status.code:
        [code] = [code for code in grpc.StatusCode if code.value[0] == request.response_status.code]
        await context.abort(code, request.response_status.message)
    if cases.INITIAL_KEY in metadata:
        await context.send_initial_metadata(((cases.INITIAL_KEY, metadata[cases.INITIAL_KEY]),))


async def _check_compressed(came, context):
    request = came.message
    if request.HasField("expect_compressed") and request.expect_compressed.value != came.compressed:
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "unexpected compression flag")


class AioClient(GrpcioClient):
    """Runs the cases on a ``grpc.aio`` channel, whose event loop is that of ``portal``."""

    def __init__(self, portal, *arguments, **keywords):
        super().__init__(*arguments, **keywords)
        self._portal = portal

    @contextmanager
    def _channel(self):
        if self.credentials is None:
            create = partial(grpc.aio.insecure_channel, self.target, OPTIONS)
        else:
            create = partial(grpc.aio.secure_channel, self.target, self.credentials, OPTIONS)
        with self._portal.wrap_async_context_manager(self._portal.call(create)) as channel:
            yield _Channel(self._portal, channel)


class _Channel:
    def __init__(self, portal, channel):
        self._portal, self._channel = portal, channel

    def __getattr__(self, kind):
        return lambda *arguments: _Method(self._portal, kind, getattr(self._channel, kind)(*arguments))


class _Method:
    def __init__(self, portal, kind, method):
        self._portal, self._kind, self._method = portal, kind, method

    def future(self, request, **options):
        async def start():
            return self._method(_pulled(request) if self._kind.startswith("stream") else request, **options)

        return _Call(self._portal, self._portal.call(start))

    def with_call(self, request, **options):
        call = self.future(request, **options)
        return call.result(), call

    def __call__(self, request, **options):
        call = self.future(request, **options)
        return call if self._kind.endswith("stream") else call.result()


async def _pulled(requests):
    while (request := await anyio.to_thread.run_sync(next, requests, None, abandon_on_cancel=True)) is not None:
        yield request


class _Call:
    def __init__(self, portal, call):
        self._portal, self._call = portal, call

    def __getattr__(self, name):
        return partial(self._portal.call, getattr(self._call, name))

    def initial_metadata(self):
        return tuple(self._portal.call(self._call.initial_metadata))

    def trailing_metadata(self):
        return tuple(self._portal.call(self._call.trailing_metadata))

    def result(self):
        return self._portal.call(lambda: self._call)  # the portal awaits it

    def __iter__(self):
        return self

    def __next__(self):
        if self.cancelled():  # a read would raise the event loop's cancellation
            raise grpc.aio.AioRpcError(self.code(), grpc.aio.Metadata(), grpc.aio.Metadata())
        if (response := self.read()) is grpc.aio.EOF:
            raise StopIteration
        return response
