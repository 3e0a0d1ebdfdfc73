"""A Greeter of connectrpc under uvicorn. Prints its port. ``greeter_pb2`` must be importable."""

import socket

import uvicorn
from connectrpc.code import Code
from connectrpc.compat import google_protobuf_codecs
from connectrpc.errors import ConnectError
from connectrpc.method import IdempotencyLevel, MethodInfo, StreamType
from connectrpc.server import ConnectASGIApplication, Endpoint
from greeter_pb2 import Hello, Reply


async def say(request, context):
    context.response_trailers["team"] = context.request_headers["team"]
    if not request.name:
        raise ConnectError(Code.INVALID_ARGUMENT, "100 % leer ü")
    return Reply(text=request.name)


async def repeat(request, context):
    yield Reply(text=request.name)
    raise ConnectError(Code.OUT_OF_RANGE, "enough")


async def gather(requests, context):
    return Reply(text="".join([request.name async for request in requests]))


def endpoint(name, kind, handler):
    method = MethodInfo(
        name=name,
        service_name="greeter.Greeter",
        input=Hello,
        output=Reply,
        stream_type=StreamType[kind.upper()],
        idempotency_level=IdempotencyLevel.UNKNOWN,
    )
    return {f"/greeter.Greeter/{name}": getattr(Endpoint, kind)(method, handler)}


class Application(ConnectASGIApplication):
    path = "/greeter.Greeter"


endpoints = (
    endpoint("Say", "unary", say)
    | endpoint("Repeat", "server_stream", repeat)
    | endpoint("Gather", "client_stream", gather)
)
application = Application(service=object(), endpoints=lambda _: endpoints, codecs=google_protobuf_codecs())
with socket.create_server(("127.0.0.1", 0)) as listener:
    print(listener.getsockname()[1], flush=True)
    uvicorn.Server(uvicorn.Config(application, log_level="warning")).run([listener])
