"""Bulk transfers of each RPC type, for the tests of slow links."""

import statistics

import anyio

from support.echo import Echo

MB = 1_000_000
PIECE = 62_500


class Bulk(Echo):
    """Sends the sizes that a request names. ``sent`` has the bytes that each response stream has queued so far."""

    def __init__(self):
        self.sent = []

    async def unary(self, request):
        return bytes(int(request[:10]))

    async def count(self, request):
        size, piece = map(int, request.split())
        index, message = len(self.sent), bytes(piece)
        self.sent.append(0)
        for _ in range(size // piece):
            yield message
            self.sent[index] += piece

    async def sum(self, requests):
        return b"%d" % sum([len(request) async for request in requests])


def feed(stub, size, piece=PIECE):
    return stub.count(b"%d %d" % (size, piece))


async def unary_down(stub, size):
    assert len(await stub.unary(b"%10d" % size)) == size


async def unary_up(stub, size):
    assert await stub.unary(b"%10d" % 0 + bytes(size)) == b""


async def stream_down(stub, size, piece=PIECE):
    assert sum([len(message) async for message in feed(stub, size, piece)]) == size


async def stream_up(stub, size, piece=PIECE):
    assert int(await stub.sum([bytes(piece)] * (size // piece))) == size


async def concurrently(count, transfer, stub, size):
    """Split ``size`` among ``count`` concurrent transfers."""
    async with anyio.create_task_group() as tasks:
        for _ in range(count):
            tasks.start_soon(transfer, stub, size // count)


async def timed(awaitable):
    began = anyio.current_time()
    await awaitable
    return anyio.current_time() - began


async def beside(stub, transfer):
    """Return the time of the awaitable ``transfer``, and the median time of small calls during it."""
    times = []

    async def call():
        while True:
            times.append(await timed(unary_down(stub, 0)))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(call)
        took = await timed(transfer)
        tasks.cancel_scope.cancel()
    return took, statistics.median(times)
