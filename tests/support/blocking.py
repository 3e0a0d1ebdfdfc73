"""Blocking API helpers for the service of :mod:`support.echo`."""

from contextlib import contextmanager

from orbit_net import sync
from support.echo import Echo, RawCodec


class BlockingEchoStub(sync.Stub):
    """Calls an :class:`Echo`, as a generated class would."""

    def unary(self, request, **options):
        return self._unary_unary("/test.Echo/Unary", request, bytes, **options)

    def count(self, request, **options):
        return self._unary_stream("/test.Echo/Count", request, bytes, **options)

    def sum(self, requests, **options):
        return self._stream_unary("/test.Echo/Sum", requests, bytes, bytes, **options)

    def chat(self, requests=None, **options):
        return self._stream_stream("/test.Echo/Chat", bytes, bytes, requests, **options)


@contextmanager
def serving(service=None, **options):
    """Yield a stub of a service that a server in this process has."""
    with sync.Server([service or Echo()], codec=RawCodec()) as server:
        [target] = server.listen("127.0.0.1:0")
        with sync.Channel(target, codec=RawCodec(), **options) as channel:
            yield BlockingEchoStub(channel)
