"""The package uses a server call through its declared state, and leaves the public object to programs."""

import ast
import re
from unittest import mock

import pytest
from grpclib.const import Cardinality
from grpclib.events import RecvRequest, listen

from orbit_net._rpc.server.call_state import CallState
from orbit_net.server import ServerSettings, ServerStream, current_call
from support.layout import ROOT, WRITTEN, tree_of
from support.memory import in_memory
from support.settle import assert_no_leaks

pytestmark = pytest.mark.anyio

FIELDS = set(CallState.__annotations__)
OWNER = ROOT / "_rpc/server/call.py"


def attributes(path):
    return [node for node in ast.walk(tree_of(path)) if isinstance(node, ast.Attribute)]


@pytest.mark.once
def test_every_field_of_a_call_is_declared():
    def assigned(path, *owners):
        stores = [node for node in attributes(path) if isinstance(node.ctx, ast.Store)]
        return {node.attr for node in stores if ast.unparse(node.value) in owners}

    assert assigned(OWNER, "self") == {"_call_state", "message_size", "trailing_metadata"}
    assert assigned(OWNER, "state", "self._call_state") <= FIELDS
    assert assigned(OWNER.with_name("call_state.py"), "self") <= FIELDS


@pytest.mark.once
@pytest.mark.slow
def test_other_modules_use_no_private_member_of_a_call_or_its_state():
    users = [path for path in WRITTEN if re.search(r"\b(ServerStream|_call_state)\b", path.read_text("utf-8"))]
    assert ROOT / "_rpc/server/runner.py" in users
    private = {name for name in dir(ServerStream) + dir(CallState) if re.match("_[a-z]", name)} - {"_call_state"}
    found = [
        f"{path.relative_to(ROOT)}: {ast.unparse(node)}"
        for path in users
        for node in attributes(path)
        if node.attr in private and ast.unparse(node.value).endswith(("call", "call()", "stream", "state"))
    ]
    assert found == []


async def test_attributes_of_a_program_do_not_collide_with_the_state():
    names = (FIELDS | {"state", "_state", "_call"}) - set(dir(ServerStream))
    seen = []

    async def labelling(call, proceed):
        for name in names:
            setattr(call, name, "mine")
        await proceed(call)
        seen.append({getattr(current_call(), name) for name in names})

    async with in_memory(server_interceptors=[labelling]) as (server, channel, stub):
        assert await stub.unary(b"x") == b"x"
        await assert_no_leaks(server, channel)
    assert seen == [{"mine"}]


class Forwarder:
    def __init__(self, call):
        self._call = call

    def __getattr__(self, name):
        return getattr(self._call, name)


class ForwardingStream(Forwarder, ServerStream):
    pass


@pytest.mark.parametrize("base", [Forwarder, ForwardingStream])
async def test_interceptor_can_pass_on_a_wrapper(base):
    class Wrapper(base):
        async def send_message(self, message):
            await self._call.send_message(message.upper())

    async def wrapping(call, proceed):
        await proceed(Wrapper(call))

    async with in_memory(server_interceptors=[wrapping]) as (_, _, stub):
        assert await stub.unary(b"x") == b"X"


@pytest.mark.parametrize("base", [Forwarder, ForwardingStream])
async def test_metadata_of_a_wrapper_does_not_replace_that_of_its_call(base):
    seen = []

    class Redacted(base):
        @property
        def metadata(self):
            return {}

    async def redacting(call, proceed):
        await proceed(Redacted(call))
        seen.append(call.metadata.get("user"))

    async with in_memory(server_interceptors=[redacting]) as (server, _, stub):
        listen(server, RecvRequest, mock.AsyncMock())
        await stub.unary(b"x", metadata={"user": "ann"})
    assert seen == ["ann"]


@pytest.mark.parametrize("size", [1, 100_000])
async def test_wrapping_subclass_has_the_size_of_what_it_receives(size):
    seen = []

    async def measuring(call, proceed):
        wrapper = ForwardingStream(call)
        await wrapper.recv_message()
        seen.append(wrapper.message_size)
        await call.send_message(b"")

    async with in_memory(server_interceptors=[measuring]) as (_, _, stub):
        await stub.unary(bytes(size))
    assert seen == [size]


@pytest.mark.parametrize(("method", "kind"), [("Unary", Cardinality.UNARY_UNARY), ("Sum", Cardinality.STREAM_UNARY)])
@pytest.mark.parametrize("when", ["first-request", "at-once"])
async def test_headers_for_listeners_go_through_the_override_of_a_subclass(method, kind, when):
    class Tagged(ServerStream):
        def __init__(self, call):
            self.__dict__ = call.__dict__

        async def send_initial_metadata(self):
            await super().send_initial_metadata(metadata={"tag": "mine"})

    async def tagging(call, proceed):
        await proceed(Tagged(call))

    settings = ServerSettings(response_headers=when)
    async with in_memory(server_interceptors=[tagging], settings=settings) as (server, channel, _):
        listen(server, RecvRequest, mock.AsyncMock())
        async with channel.request(f"/test.Echo/{method}", kind, bytes, bytes) as stream:
            await stream.send_message(b"1", end=True)
            assert await stream.recv_message() == b"1"
    assert stream.initial_metadata.get("tag") == "mine"
