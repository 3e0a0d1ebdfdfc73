"""Loading the application that ``orbit-net serve`` runs."""

import sys
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net._tools.cli.node.application import call_factory, find_application, new_node, new_server
from orbit_net._tools.cli.node.program import serve_lifespan
from orbit_net.errors import ConfigurationError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.server import Server
from support.bank_node import Counter
from support.echo import Echo

pytestmark = pytest.mark.once

MODULE = """
from orbit_net.server import Server
from support.bank_node import Counter
from support.echo import Echo, RawCodec

service = Echo()
services = [Echo]
mixed = [Echo(), Counter]
number = 5


def made():
    return Echo()


def server():
    return Server([Echo()], codec=RawCodec())


def of_config(config):
    return [Counter] if config.node.name == "a" else []


def of_two(one, other): ...


async def late():
    return Echo()


async def lifespan():
    events.append("opened")
    yield [Echo]
    events.append("closed")


async def bare_lifespan():
    yield


events = []


class Shelf:
    service = Echo()
"""


@pytest.fixture(autouse=True)
def shop(tmp_path, monkeypatch):
    """A module in the working directory."""
    (tmp_path / "shop.py").write_text(MODULE, "utf-8")
    (tmp_path / "broken.py").write_text("import no_such_module\n", "utf-8")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield
    sys.modules.pop("shop", None)


@pytest.fixture
def config():
    """That of a node."""
    return NodeConfig.load(environment={}, node={"name": "a"})


@pytest.mark.parametrize("name", ["service", "services", "made", "server", "Shelf.service"])
def test_server_is_built_from_a_service_class_list_factory_or_server(name):
    server = new_server(f"shop:{name}")
    assert isinstance(server, Server)
    assert "/test.Echo/Unary" in server._handlers
    assert ("/grpc.health.v1.Health/Check" in server._handlers) == (name != "server")


@pytest.mark.parametrize(
    ("name", "types", "serves"),
    [("service", (), True), ("mixed", ("Counter",), True), ("of_config", ("Counter",), False), ("made", (), True)],
)
def test_node_is_built_from_services_actor_classes_or_a_factory(name, types, serves, config):
    node = new_node(config, find_application(f"shop:{name}"))
    assert node.actors.actors.addressable_types == types
    assert ("/test.Echo/Unary" in node.server._handlers) == serves


@pytest.mark.anyio
async def test_node_takes_the_dict_of_classes_and_factories_of_an_embedded_node():
    class Greeter:
        def __init__(self, reference, greeting="hello"):
            self.greeting = greeting

        async def greet(self):
            return self.greeting

    config = NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0"})
    async with new_node(config, {Greeter: lambda reference: Greeter(reference, f"hi {reference.key}")}) as node:
        assert await node.actors.ref("Greeter", "ann").invoke("greet") == "hi ann"
    async with new_node(config, {Greeter: None}) as node:
        assert await node.actors.ref("Greeter", "ann").invoke("greet") == "hello"


def test_application_that_is_already_a_node_is_served_unchanged(config):
    node = OrbitNode(config, [Echo()])
    assert new_node(config, node) is node
    assert new_node(config, lambda _: node) is node
    assert new_node(config).actors.actors.addressable_types == ()


@pytest.mark.parametrize(
    ("place", "text"),
    [
        ("shop", "invalid application 'shop': expected MODULE:OBJECT"),
        (":x", "invalid application ':x'"),
        *(
            (place, f"invalid application {place!r}: expected a module")
            for place in ("shop.py:x", "./shop.py:x", r".\shop.py:x", r"C:\app\shop.py:x")
        ),
        ("shop:lost", "module shop has no attribute 'lost'"),
        ("shop:Shelf.lost", "module shop has no attribute 'Shelf.lost'"),
        ("shopp:x", "module 'shopp' was not found in "),
        ("shop.inner:x", "module 'shop.inner' was not found in "),
        ("shop:number", "5 is neither a service nor an actor class"),
        ("shop:mixed", "Counter is an actor class"),
        ("shop:of_config", "the application factory of_config cannot be called: it needs a node configuration"),
        ("shop:late", "the factory late is an async function"),
    ],
)
def test_invalid_application_reference_is_rejected_with_its_cause(place, text):
    with pytest.raises(ConfigurationError) as caught:
        new_server(place)
    assert str(caught.value).startswith(text)


def test_application_factory_with_extra_parameters_is_rejected(config):
    with pytest.raises(ConfigurationError, match="of_two cannot be called: it needs more arguments"):
        new_node(config, find_application("shop:of_two"))


def test_import_error_inside_the_application_module_propagates():
    with pytest.raises(ModuleNotFoundError, match="no_such_module"):
        find_application("broken:x")


def test_plain_class_given_as_application_is_registered_as_an_actor(config):
    assert new_node(config, Counter).actors.actors.addressable_types == ("Counter",)


@pytest.mark.anyio
async def test_lifespan_opens_before_and_closes_after_a_plain_server():
    async with new_server("shop:lifespan") as server:
        assert "/test.Echo/Unary" in server._handlers
        assert find_application("shop:events") == ["opened"]
    assert find_application("shop:events") == ["opened", "closed"]


@pytest.mark.anyio
async def test_lifespan_that_yields_nothing_is_rejected(config):
    with pytest.raises(ConfigurationError, match="the lifespan yielded None"):
        await serve_lifespan(config, call_factory(find_application("shop:bare_lifespan"), config))


@pytest.mark.anyio
async def test_lifespan_closes_after_the_actors_have_deactivated():
    events = []
    config = NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0"})
    node = OrbitNode(config)

    class User:
        def __init__(self, reference): ...

        async def use(self):
            events.append("used")

        async def on_deactivate(self):
            events.append("deactivated")

    @asynccontextmanager
    async def lifespan():
        events.append("opened")
        node.register(User)
        yield node
        events.append("closed")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(serve_lifespan, config, lifespan())
        await node._readiness.wait_ready()
        await node.actors.proxy(User, "ann").use()
        node.leave()
    assert events == ["opened", "used", "deactivated", "closed"]
