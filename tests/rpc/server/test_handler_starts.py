"""A handler runs once for each call, and not at all for a call that has ended with an error."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, nullcontext

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio
every_protocol = pytest.mark.parametrize("protocol", ["grpc", "connect", "grpc-web"])


@asynccontextmanager
async def serving(*services, protocol="grpc", **options):
    async with Server(services, codec=RawCodec(), web=True, **options) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec(), protocol=protocol) as channel:
            yield EchoStub(channel)
        await server.drain(HANG)


class Counting(Echo):
    runs = 0

    async def unary(self, request):
        self.runs += 1
        return request

    async def count(self, request):
        self.runs += 1
        yield request


async def deny(call):
    await call.send_trailing_metadata(status=Status.PERMISSION_DENIED)


async def deny_and_continue(call, proceed):
    await deny(call)
    await proceed(call)


async def deny_in_a_hook(call, proceed):
    async def check(message):
        await deny(call)
        return message

    call.on_receive(check)
    await proceed(call)


@every_protocol
@pytest.mark.parametrize("guard", [deny_and_continue, deny_in_a_hook])
async def test_denied_call_does_not_start_its_handler(protocol, guard, caplog):
    service = Counting()
    async with serving(service, protocol=protocol, interceptors=[guard]) as stub:
        with pytest.raises(RpcError, match="PERMISSION_DENIED"):
            await stub.unary(b"")
        with pytest.raises(RpcError, match="PERMISSION_DENIED"):
            await anext(stub.count(b""))
    assert (service.runs, caplog.messages) == (0, [])


async def test_call_that_its_router_denies_does_not_start_its_handler():
    service = Counting()

    async def router(call):
        await deny(call)
        return service.__mapping__()[call.method]

    async with serving(router=router) as stub:
        with pytest.raises(RpcError, match="PERMISSION_DENIED"):
            await stub.unary(b"")
    assert service.runs == 0


async def test_interceptor_that_answers_ok_first_still_runs_the_handler():
    async def acknowledge(call, proceed):
        await until(lambda: call._call_state.stream.ended)  # an earlier status would cut off the request
        await call.send_message(b"accepted")
        await call.send_trailing_metadata()
        await proceed(call)

    service = Counting()
    async with serving(service, interceptors=[acknowledge]) as stub:
        assert await stub.unary(b"") == b"accepted"
    assert service.runs == 1


@every_protocol
@pytest.mark.parametrize("is_intended", [False, True])
async def test_empty_stream_from_an_interceptor_fails_unless_it_sends_the_status(protocol, is_intended, caplog):
    async def interceptor(call, proceed):
        if is_intended:
            await call.send_trailing_metadata()

    async with serving(Echo(), protocol=protocol, interceptors=[interceptor]) as stub:
        with nullcontext() if is_intended else pytest.raises(RpcError, match="UNKNOWN"):
            assert [reply async for reply in stub.count(b"1")] == []
    assert ("await next(call)" in caplog.text) != is_intended


class Charging(Echo):
    charged = b""

    def unary(self, request):
        self.charged += request
        return request


class HeldExecutor(ThreadPoolExecutor):
    """Has one thread, which starts no work until :meth:`release`."""

    def __init__(self):
        super().__init__(1)
        self._held = []

    def submit(self, *work):
        self._held.append(work)

    async def release(self, count):
        await until(lambda: len(self._held) == count)
        for work in self._held:
            super().submit(*work)


async def test_call_that_is_denied_while_it_waits_for_a_thread_does_not_start():
    async def guard(call, proceed):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(proceed, call)
            await until(lambda: executor._held)
            await deny(call)
            await executor.release(1)

    service = Charging()
    with HeldExecutor() as executor:
        async with serving(service, executor=executor, interceptors=[guard]) as stub:
            with pytest.raises(RpcError, match="PERMISSION_DENIED"):
                await stub.unary(b"a")
    assert service.charged == b""


async def test_plain_handler_stays_in_a_thread_whatever_it_returns():
    threads = []

    class Service(Echo):
        def unary(self, request):
            threads.append(threading.current_thread())
            return super().unary(request) if request else request

    async with serving(Service()) as stub:
        for request in (b"a", b"", b"b"):
            assert await stub.unary(request) == request
    assert len(threads) == 3
    assert threading.current_thread() not in threads


async def test_handler_reads_its_request_through_a_hook_after_sending_an_error():
    audited = []

    async def unchanged(message):
        return message

    class Service(Echo):
        async def sum(self, requests):
            call = current_call()
            await until(lambda: call._call_state.stream.ended)
            await deny(call)
            audited.extend([request async for request in requests])
            call.abort(Status.PERMISSION_DENIED)

    async def watch(call, proceed):
        call.on_receive(unchanged)
        await proceed(call)

    async with serving(Service(), interceptors=[watch]) as stub:
        with pytest.raises(RpcError, match="PERMISSION_DENIED"):
            await stub.sum([b"1", b"2"])
    assert audited == [b"1", b"2"]
