"""One method with raw bytes, for channels and servers with grpclib's API."""

from grpclib.client import UnaryUnaryMethod
from grpclib.const import Cardinality, Handler

from support.failing_peer import PATH


class Service:
    """Serves the method with ``handler``."""

    def __init__(self, handler, cardinality=Cardinality.UNARY_UNARY):
        self._cardinality = cardinality
        self._handler = handler

    def __mapping__(self):
        return {PATH: Handler(self._handler, self._cardinality, bytes, bytes)}


async def echo(stream):
    await stream.send_message(await stream.recv_message())


async def call(channel, request=b"request", **options):
    return await UnaryUnaryMethod(channel, PATH, bytes, bytes)(request, **options)
