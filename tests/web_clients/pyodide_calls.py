"""Runs in a page: unary, streaming, failing and cancelled calls with each kind of stub."""

import json
import os
import sys
from importlib.metadata import version

import anyio

from generated.greeter import Hello, services, services_sync
from orbit_net import grpcio, sync
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, RpcError

grpcio.install()
sys.path.append("pb2")

import greeter_pb2  # noqa: E402
import greeter_pb2_grpc  # noqa: E402
import grpc  # noqa: E402


async def status_of(call):
    try:
        await call
    except RpcError as error:
        return error.status.name


async def native(url, protocol):
    async with Channel(url, protocol=protocol) as channel:
        stub = services.GreeterStub(channel)
        found = [(await stub.say(Hello(name="Ada"))).text, await status_of(stub.say(Hello()))]
        found.append(sum([len(reply.text) async for reply in stub.repeat(Hello(name="large"))]))
        async with stub.repeat(Hello(name="endless")) as replies:
            await anext(replies)
        return [*found, (await stub.say(Hello(name="cancelled?"))).text]


def blocking(url, protocol):
    with sync.Channel(url, protocol=protocol) as channel:
        stub = services_sync.GreeterStub(channel)
        found = [stub.say(Hello(name="Ada")).text]
        try:
            stub.say(Hello())
        except RpcError as error:
            found.append(error.status.name)
        found.append(sum(len(reply.text) for reply in stub.repeat(Hello(name="large"))))
        with stub.repeat(Hello(name="endless")) as replies:
            next(replies)
        return [*found, stub.say(Hello(name="cancelled?")).text]


async def grpcio_aio(target):
    async with grpc.aio.insecure_channel(target) as channel:
        stub, hello = greeter_pb2_grpc.GreeterStub(channel), greeter_pb2.Hello
        found = [(await stub.Say(hello(name="Ada"))).text, (await stub.Say(hello()).code()).name]
        found.append(sum([len(reply.text) async for reply in stub.Repeat(hello(name="large"))]))
        await (call := stub.Repeat(hello(name="endless"))).read()
        call.cancel()
        return [*found, (await stub.Say(hello(name="cancelled?"))).text]


async def grpcio_blocking(target):
    with grpc.insecure_channel(target) as channel:
        grpc.channel_ready_future(channel).result()
        stub, hello, done = greeter_pb2_grpc.GreeterStub(channel), greeter_pb2.Hello, anyio.Event()
        found = [stub.Say(hello(name="Ada")).text, stub.Say.future(hello()).code().name]
        found.append(sum(len(reply.text) for reply in stub.Repeat(hello(name="large"))))
        next(call := stub.Repeat(hello(name="endless")))
        call.add_callback(done.set)
        call.cancel()
        await done.wait()
        return [*found, stub.Say(hello(name="cancelled?")).text]


async def failures(url):
    async with Channel(url, protocol="connect") as channel, Channel("http://127.0.0.1:1", protocol="connect") as closed:
        stub = services.GreeterStub(channel)
        calls = stub.gather([]), stub.say(Hello(name="slow"), timeout=0.2), services.GreeterStub(closed).say(Hello())
        return [await status_of(call) for call in calls]


async def own_origin():
    async with Channel("/api", protocol="connect") as channel:
        try:
            await services.GreeterStub(channel).say(Hello())
        except RpcError as error:
            return error.message


async def main(url):
    assert "HTTP status 501" in await own_origin()  # the page's file server has no POST
    found = []
    for protocol in ("grpc-web", "connect"):
        os.environ["ORBIT_NET_PROTOCOL"], target = protocol, url.removeprefix("http://")
        found += [await native(url, protocol), blocking(url, protocol)]
        found += [await grpcio_aio(target), await grpcio_blocking(target)]
    return json.dumps({"stubs": found, "failures": await failures(url), "anyio": version("anyio")})


def block_without_suspending(url):
    try:
        return blocking(url, "connect")
    except ConfigurationError as error:
        return str(error)
