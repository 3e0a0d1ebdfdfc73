"""``orbit_net.grpclib`` has grpclib's names and signatures, and works with native stubs and services."""

import inspect
import pkgutil
from importlib import import_module
from pathlib import Path

import pytest

import orbit_net.grpclib
from orbit_net.client import Channel
from orbit_net.grpclib import client, server, testing
from orbit_net.grpclib.events import SendRequest, listen
from orbit_net.grpclib.exceptions import StreamTerminatedError
from orbit_net.health import GrpcHealthService, HealthRegistry, ServingStatus
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub

pytestmark = [pytest.mark.once, pytest.mark.anyio]

PAGE = Path(__file__).parents[3] / "docs" / "migration" / "grpclib.md"
OURS = {
    "_buffers",
    "_call_gate",
    "_caller_context",
    "_connecting",
    "_connection",
    "_forwarding",
    "_install",
    "_installed",
    "_names",
    "_release",
    "_translation",
    "handlers",
    "sockets",
    "tls",
}
"""Modules that only the others here import."""
MODULES = sorted(
    module.name.removeprefix("orbit_net.grpclib.")
    for module in pkgutil.walk_packages(orbit_net.grpclib.__path__, "orbit_net.grpclib.")
    if not module.ispkg and module.name.rpartition(".")[2] not in OURS
)


def both(name):
    """Return the two modules of a name."""
    return import_module(f"orbit_net.grpclib.{name}"), import_module(f"grpclib.{name}")


@pytest.mark.parametrize("name", MODULES)
def test_each_compat_module_exports_only_grpclib_names_and_is_documented(name):
    ours, theirs = both(name)
    offered = set(ours.__all__) - {"channel_settings", "server_settings", "status_details_codec"}
    assert offered <= set(dir(theirs))
    assert f"`{name}`" in PAGE.read_text("utf-8")


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("client", "Channel"),
        ("client", "Channel.request"),
        ("server", "Server"),
        ("server", "Server.start"),
        ("utils", "graceful_exit"),
        ("testing", "ChannelFor"),
        ("health.check", "ServiceCheck"),
        ("health.check", "ServiceStatus"),
        ("health.service", "Health"),
        ("reflection.service", "ServerReflection.extend"),
    ],
)
def test_compat_signatures_match_grpclib_and_add_only_keywords(module, name):
    ours, theirs = (_parameters(found, name) for found in both(module))
    assert list(ours)[: len(theirs)] == list(theirs)
    for parameter in theirs:
        assert ours[parameter].kind == theirs[parameter].kind
        assert ours[parameter].default == theirs[parameter].default
    more = [ours[parameter] for parameter in ours if parameter not in theirs]
    assert all(parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_KEYWORD) for parameter in more)


def _parameters(found, name):
    for part in name.split("."):
        found = getattr(found, part)
    return inspect.signature(found).parameters


async def test_native_stubs_and_services_work_with_the_grpclib_compat_classes():
    service = GrpcHealthService(HealthRegistry())
    async with server.Server([service]) as served:
        await served.start("127.0.0.1", 0)
        port = served._server.sockets[0].getsockname()[1]
        async with client.Channel(port=port) as theirs, Channel(f"127.0.0.1:{port}") as ours:
            for channel in (theirs, ours):
                stub = HealthStub(channel)
                reply = await stub.check(HealthCheckRequest(), timeout=60, wait_for_ready=True)
                assert reply.status == ServingStatus.SERVING
                async with stub.watch(HealthCheckRequest()) as replies:
                    assert [(await anext(replies)).status] == [ServingStatus.SERVING]
    async with testing.ChannelFor([service]) as channel:
        call = HealthStub(channel).check(HealthCheckRequest())
        assert (await call).status == ServingStatus.SERVING


async def test_closed_grpclib_style_channel_reopens_unless_it_is_an_in_memory_test_channel():
    service = GrpcHealthService(HealthRegistry())
    async with testing.ChannelFor([service]) as channel:
        channel.close()
        with pytest.raises(StreamTerminatedError):
            await HealthStub(channel).check(HealthCheckRequest())

    heard = []

    async def hear(event):
        heard.append(event.method_name)

    async with server.Server([service]) as served:
        await served.start("127.0.0.1", 0)
        channel = client.Channel(port=served._server.sockets[0].getsockname()[1])
        listen(channel, SendRequest, hear)
        for _ in range(2):
            async with channel:
                await HealthStub(channel).check(HealthCheckRequest())
    assert heard == 2 * ["/grpc.health.v1.Health/Check"]
