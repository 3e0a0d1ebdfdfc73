"""A walk through grpclib's package: each module, name and attribute works here, or its absence is explained."""

import inspect
from importlib import import_module
from pathlib import Path

import grpclib
import grpclib.client
import grpclib.server
import pytest

import orbit_net.grpclib
from orbit_net.grpclib import client, server
from orbit_net.grpclib.health.service import Health
from orbit_net.grpclib.testing import ChannelFor
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub

pytestmark = [pytest.mark.once, pytest.mark.anyio]

PAGE = (Path(__file__).parents[3] / "docs" / "migration" / "grpclib.md").read_text("utf-8")
ROOT = Path(grpclib.__file__).parent
MODULES = sorted(
    ".".join(path.relative_to(ROOT).with_suffix("").parts) for path in ROOT.rglob("*.py") if path.stem != "__init__"
)
KEPT = (
    "channelz",
    "plugin",
    "reflection.v1",
    "reflection.v1alpha",
)
"""The modules whose imports stay as they are."""
INTERNAL = {"_compat", "_registry", "reflection._deprecated"}
INHERITED = {
    client.Channel: {
        "_connected",
        "_get_authority",
        "_get_default_ssl_context",
        "_calls_started",
        "_calls_succeeded",
        "_calls_failed",
        "_last_call_started",
    },
    server.Server: {"__gc_collect__", "__gc_step__", "__gc_interval__", "_gc_counter"},
}
"""What our classes take from grpclib's unchanged. Anything new must be reviewed: it may need state that we lack."""


@pytest.mark.parametrize("name", [name for name in MODULES if name not in INTERNAL])
def test_each_module_of_grpclib_has_all_its_names_here_or_is_listed_in_the_guide(name):
    kept = [each for each in KEPT if f"{name}.".startswith(f"{each}.")]
    if kept:
        assert f"`{kept[0]}`" in PAGE
        return
    if name.startswith(("health", "reflection")):
        pytest.importorskip("google.protobuf")
    ours, theirs = import_module(f"orbit_net.grpclib.{name}"), import_module(f"grpclib.{name}")
    if name.endswith(("_pb2", "_grpc")):
        names = [key for key, value in vars(theirs).items() if inspect.isclass(value)]
    else:
        names = [key for key in vars(theirs) if not key.startswith("__")]
    assert [key for key in names if not hasattr(ours, key)] == []


def test_package_has_its_modules_as_attributes_without_their_import(monkeypatch):
    monkeypatch.delitem(vars(orbit_net.grpclib), "exceptions", raising=False)
    assert orbit_net.grpclib.exceptions.GRPCError is grpclib.GRPCError
    assert not hasattr(orbit_net.grpclib, "nothing")


@pytest.mark.parametrize("kind", INHERITED)
def test_only_reviewed_members_are_inherited_from_grpclib(kind):
    bases = [base for base in kind.__mro__ if base.__module__.startswith("grpclib")]
    members = {name for base in bases for name in vars(base)} - set(vars(kind))
    by_python = {"__dict__", "__weakref__", "__annotations__", "__annotate_func__", "__annotations_cache__"}
    assert members - by_python == INHERITED[kind]


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_each_attribute_of_grpclibs_channel_and_server_exists_or_names_a_remedy(anyio_backend):
    ours, theirs = client.Channel("::1", 1), grpclib.client.Channel("::1", 1)
    assert [name for name in vars(theirs) if not hasattr(ours, name)] == []
    for name in ("_host", "_port", "_path", "_ssl", "_scheme", "_authority", "_config", "_loop", "_state", "_protocol"):
        assert getattr(ours, name) == getattr(theirs, name)
    ours = server.Server([])
    for name in vars(grpclib.server.Server([])):
        if not hasattr(ours, name):
            with pytest.raises(AttributeError, match=f"'{name}': "):
                getattr(ours, name)


@pytest.mark.parametrize(
    "name",
    [
        "client.Stream",
        "server.Stream",
        "protocol.Peer",
        "health.check.ServiceCheck",
        "health.check.ServiceStatus",
        "health.service.Health",
        "testing.ChannelFor",
    ],
)
def test_replaced_classes_have_grpclibs_public_members_and_parameters(name):
    pytest.importorskip("google.protobuf")
    module, _, name = name.rpartition(".")
    ours, theirs = (getattr(import_module(f"{root}.{module}"), name) for root in ("orbit_net.grpclib", "grpclib"))
    for member in dir(theirs):
        if member.startswith("_") and member not in ("__aenter__", "__aexit__", "__aiter__", "__anext__"):
            continue
        found, expected = getattr(ours, member), getattr(theirs, member)
        if inspect.isfunction(expected) and not member.startswith("_"):
            assert set(inspect.signature(expected).parameters) <= set(inspect.signature(found).parameters), member


async def test_overrides_of_the_health_services_handlers_are_called():
    pytest.importorskip("google.protobuf")
    called = []

    class Logged(Health):
        async def Check(self, stream):  # noqa: N802
            called.append("Check")
            await super().Check(stream)

        async def Watch(self, stream):  # noqa: N802
            called.append("Watch")
            await super().Watch(stream)

    async with ChannelFor([Logged()]) as channel:
        stub = HealthStub(channel)
        assert (await stub.check(HealthCheckRequest())).status.name == "SERVING"
        async with stub.watch(HealthCheckRequest()) as replies:
            assert (await anext(replies)).status.name == "SERVING"
    assert called == ["Check", "Watch"]


@pytest.mark.anyio
@pytest.mark.parametrize("patches_class", [True, False])
async def test_patch_of_the_health_check_handles_calls(monkeypatch, patches_class):
    health = Health()
    original = health.Check
    streams = []

    async def check(*arguments):
        streams.append(arguments[-1])
        await original(arguments[-1])

    monkeypatch.setattr(Health if patches_class else health, "Check", check)
    async with ChannelFor([health]) as channel:
        assert (await HealthStub(channel).check(HealthCheckRequest())).status.name == "SERVING"
    assert len(streams) == 1
