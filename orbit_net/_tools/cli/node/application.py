"""Loads a user's application from ``MODULE:OBJECT``, and builds the node or server that runs it.

``OBJECT`` is usually a service, an actor class or a list of these, or a function that returns them. It may also be a
dict of actor classes and their factories, as an ``EmbeddedNode`` takes it.
"""

from __future__ import annotations

import inspect
import os
import sys
from collections.abc import Mapping
from contextlib import asynccontextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from orbit_net._orbit_node.node.orbit_node import OrbitNode, service_names
from orbit_net._tools.cli.node.demands import check_server
from orbit_net.errors import ConfigurationError
from orbit_net.health import GrpcHealthService, HealthRegistry, ServingStatus
from orbit_net.reflection import Reflection
from orbit_net.server import Server

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from contextlib import AbstractAsyncContextManager

    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net.server import WebSettings

_NOT_A_PATH: Final = "expected a module, not a path; for shop/main.py, write shop.main:OBJECT"


def find_application(place: str) -> Any:
    """Import and return the object ``MODULE:OBJECT``. The working directory is added to ``sys.path``.

    Raises :class:`ConfigurationError` if it does not exist. Errors raised by the module itself propagate.
    """
    module_name, colon, path = place.partition(":")
    if not module_name or not colon or not path:
        raise ConfigurationError(f"invalid application {place!r}: expected MODULE:OBJECT, such as shop.main:services")
    if place.startswith(".") or "/" in place or "\\" in place:
        raise ConfigurationError(f"invalid application {place!r}: {_NOT_A_PATH}")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        found: Any = import_module(module_name)
    except ModuleNotFoundError as error:
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise  # one of the module's own imports is missing
        if module_name.endswith(".py"):
            raise ConfigurationError(f"invalid application {place!r}: {_NOT_A_PATH}") from None
        raise ConfigurationError(
            f"module {module_name!r} was not found in {os.getcwd()} or among the installed packages"
        ) from None
    for name in path.split("."):
        if not hasattr(found, name):
            raise ConfigurationError(f"module {module_name} has no attribute {path!r}")
        found = getattr(found, name)
    return found


def new_node(config: NodeConfig, application: Any = None) -> OrbitNode:
    """Return a node that hosts ``application``: a service, a service class, an actor class, or a list of these.

    ``application`` may also be a function that returns one of these, or the node itself. If it has a parameter, it is
    called with the configuration.
    """
    found = call_factory(application, config)
    if isinstance(found, OrbitNode):
        return found
    services, actors = _classify(found)
    node = OrbitNode(config, services)
    for actor, factory in actors.items():
        node.register(actor, factory=factory)
    return node


def is_lifespan(found: Any) -> bool:
    """Return whether ``found`` is an async context manager that opens shared resources and yields the application."""
    is_application = isinstance(found, type | OrbitNode | Server) or hasattr(found, "__mapping__")
    return hasattr(found, "__aenter__") and not is_application


def new_server(place: str, web: WebSettings | None = None) -> AbstractAsyncContextManager[Server]:
    """Return a server for the services at ``MODULE:OBJECT``, with health and reflection added.

    The object may also be a server, or an async context manager that yields an open server or the services.
    """
    found = call_factory(find_application(place), None)
    if is_lifespan(found):
        return _server_within(found, web)
    return _own_server(found, web) if isinstance(found, Server) else _server_of(found, web)


@asynccontextmanager
async def _server_within(lifespan: AbstractAsyncContextManager[Any], web: WebSettings | None) -> AsyncIterator[Server]:
    async with lifespan as found:
        if hasattr(found, "serve") and not hasattr(found, "__mapping__"):
            yield _own_server(found, web)
        else:
            async with _server_of(yielded(found), web) as server:
                yield server


def yielded(found: Any) -> Any:
    """Return the application that a lifespan has yielded. Raises :class:`ConfigurationError` for a bare ``yield``."""
    if found is None:
        raise ConfigurationError("the lifespan yielded None: yield the services or actor classes to serve")
    return found


def _own_server(server: Server, web: WebSettings | None) -> Server:
    if web is not None:
        raise ConfigurationError("the application creates its own Server: pass web= to it, and omit --web")
    # Another class, or a server that already listens, may give each address its own TLS.
    check_server(may_have_tls=type(server) is not Server or server.tls is not None or bool(server.addresses))
    return server


class _AddedHealthService(GrpcHealthService):
    """The health service that the command adds. It agrees with the application's ``OrbitHealthService``, if any."""

    def _has_given_registry(self) -> bool:
        return False


def _server_of(found: Any, web: WebSettings | None) -> Server:
    services, actors = _classify(found)
    if actors:
        raise ConfigurationError(
            f"{next(iter(actors)).__name__} is an actor class, and actors need a cluster node: pass a node "
            "configuration file, or set ORBIT_NET_NODE_NAME"
        )
    check_server(may_have_tls=False)
    registry = HealthRegistry()
    for name in service_names(services):
        registry.set(name, ServingStatus.SERVING)
    served = [*services, _AddedHealthService(registry)]
    return Server([*served, Reflection(served)], web=web or False)


def call_factory(application: Any, config: NodeConfig | None) -> Any:
    """Call ``application`` if it is a function; otherwise return it unchanged."""
    if not inspect.isroutine(application):
        return application
    positional = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    parameters = inspect.signature(application).parameters.values()
    wanted = [one for one in parameters if one.default is one.empty and one.kind in positional]
    if len(wanted) > (config is not None):
        needs = "a node configuration" if config is None else "more arguments than the node configuration"
        raise ConfigurationError(
            f"the application factory {application.__qualname__} cannot be called: it needs {needs}"
        )
    make = asynccontextmanager(application) if inspect.isasyncgenfunction(application) else application
    made = make(config) if wanted else make()
    if inspect.iscoroutine(made):
        made.close()
        raise ConfigurationError(
            f"the factory {application.__qualname__} is an async function; it must be a plain function, or an async "
            "generator that yields the application"
        )
    return made


def members_of(found: Any) -> list[Any]:
    """Return the services and actor classes of an application."""
    if found is None:
        return []
    return list(found) if isinstance(found, list | tuple | Mapping) else [found]


def _classify(found: Any) -> tuple[list[Any], dict[type, Any]]:
    """Split an application into service instances, and actor classes with their factories."""
    services, actors = [], {}
    for one in members_of(found):
        if hasattr(one, "__mapping__"):
            services.append(one() if isinstance(one, type) else one)
        elif isinstance(one, type):
            actors[one] = found[one] if isinstance(found, Mapping) else None
        else:
            raise ConfigurationError(f"{one!r} is neither a service nor an actor class")
    return services, actors
