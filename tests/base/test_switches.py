"""The switch for load control. Each mechanism's own tests show that it obeys."""

import anyio
import pytest

from orbit_net import client, server
from orbit_net._base.switches import is_load_control_on
from orbit_net.errors import ConfigurationError
from orbit_net.node import NodeConfig
from support.batches import echo, rows, serving
from support.echo import EchoStub, RawCodec
from support.load_control import load_control, reporting_server

VARIABLE = "ORBIT_NET_LOAD_CONTROL"


@pytest.mark.parametrize(
    ("values", "is_on"), [(["", "on", "1", "True", "YES"], True), (["off", " Off ", "0", "FALSE", "no"], False)]
)
def test_variable_takes_the_usual_spellings(monkeypatch, values, is_on):
    for value in values:
        monkeypatch.setenv(VARIABLE, value)
        server.Server([])
        assert is_load_control_on() is is_on


@pytest.mark.parametrize(("value", "enabled"), [("on", False), ("off", True), ("invalid", False)])
def test_function_outranks_the_variable_until_it_gets_none(monkeypatch, value, enabled):
    monkeypatch.setenv(VARIABLE, value)
    with load_control(enabled):
        server.Server([])
        assert is_load_control_on() is enabled
    assert is_load_control_on() is not enabled


def test_function_rejects_a_string():
    with pytest.raises(ConfigurationError, match="enabled"):
        client.set_load_control("off")


@pytest.mark.parametrize(
    "create", [lambda: server.Server([]), lambda: client.Channel("[::1]:1"), client.ConnectionPool]
)
def test_invalid_variable_fails_at_creation(monkeypatch, create):
    monkeypatch.setenv(VARIABLE, "of")
    with pytest.raises(ConfigurationError, match=f"{VARIABLE} is 'of'; it must be one of on, "):
        create()


@pytest.mark.anyio
async def test_variable_that_becomes_invalid_fails_no_call(monkeypatch):
    async with serving() as (_, connect):
        channel = await connect()
        monkeypatch.setenv(VARIABLE, "of")
        assert await echo(channel, rows(2_000)) == rows(2_000)


def test_node_accepts_the_variable(monkeypatch):
    monkeypatch.setenv(VARIABLE, "off")
    monkeypatch.setenv("ORBIT_NET_NODE_NAME", "a")
    assert NodeConfig.load().node.name == "a"


@pytest.mark.anyio
@pytest.mark.release
@pytest.mark.posix("worker processes")
async def test_worker_process_inherits_the_value_from_code(monkeypatch):
    async def serve(*, task_status):
        await server.serve_workers(reporting_server, "127.0.0.1:0", workers=2, task_status=task_status)

    monkeypatch.setenv(VARIABLE, "on")
    with load_control(False):
        async with anyio.create_task_group() as tasks:
            [address] = await tasks.start(serve)
            async with client.Channel(address, codec=RawCodec()) as channel:
                assert await EchoStub(channel).unary(b"") == b"off"
            tasks.cancel_scope.cancel()
