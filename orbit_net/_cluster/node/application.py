"""What a user's module gives to be served: services, actors, or something that makes them."""

from __future__ import annotations

import inspect
import os
import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

from orbit_net._cluster.node.orbit_node import OrbitNode, service_names
from orbit_net.errors import ConfigurationError
from orbit_net.health import GrpcHealthService, HealthRegistry, ServingStatus
from orbit_net.reflection import Reflection
from orbit_net.server import Server

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager

    from orbit_net._cluster.node.config import NodeConfig


def find_application(place: str) -> Any:
    """Return what ``MODULE:OBJECT`` names, where the working directory is imported from as well.

    Raises :class:`ConfigurationError` where there is none; what the module itself raises goes through.
    """
    module_name, colon, path = place.partition(":")
    if not module_name or not colon or not path:
        raise ConfigurationError(f"{place!r} names no object; it must be MODULE:OBJECT, such as shop.main:services")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        found: Any = import_module(module_name)
    except ModuleNotFoundError as error:
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise  # what it needs itself is missing
        raise ConfigurationError(f"there is no module {module_name!r} in {os.getcwd()}, nor installed") from None
    for name in path.split("."):
        if not hasattr(found, name):
            raise ConfigurationError(f"{module_name} has no {path!r}")
        found = getattr(found, name)
    return found


def new_node(config: NodeConfig, application: Any = None) -> OrbitNode:
    """Return a node with what ``application`` is: services, classes of them, classes of actors, or a list of these.

    A function is called, with the configuration if it has a parameter, and gives the same, or the node itself.
    """
    found = _made(application, config)
    if isinstance(found, OrbitNode):
        return found
    services, actors = _sorted(found)
    node = OrbitNode(config, services)
    for actor in actors:
        node.register(actor)
    return node


def new_server(place: str) -> AbstractAsyncContextManager[Server]:
    """Return a server of the services at ``MODULE:OBJECT``, with health and reflection, or what makes one there."""
    found = _made(find_application(place), None)
    if isinstance(found, Server) or hasattr(found, "__aenter__"):
        made: AbstractAsyncContextManager[Server] = found
        return made
    services, actors = _sorted(found)
    if actors:
        raise ConfigurationError(f"{actors[0].__name__} is an actor, and actors live on a node: give its configuration")
    registry = HealthRegistry()
    for name in service_names(services):
        registry.set(name, ServingStatus.SERVING)
    served = [*services, GrpcHealthService(registry)]
    return Server([*served, Reflection(served)])


def _made(application: Any, config: NodeConfig | None) -> Any:
    """Return what a function makes; anything else as it is."""
    if not inspect.isroutine(application):
        return application
    positional = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    parameters = inspect.signature(application).parameters.values()
    wanted = [one for one in parameters if one.default is one.empty and one.kind in positional]
    if len(wanted) > (config is not None):
        needs = "the configuration of a node" if config is None else "more than the configuration"
        raise ConfigurationError(f"{application.__qualname__} cannot be called: it needs {needs}")
    made = application(config) if wanted else application()
    if inspect.iscoroutine(made):
        made.close()
        raise ConfigurationError(f"{application.__qualname__} is an async function; it must be a plain one")
    return made


def _sorted(found: Any) -> tuple[list[Any], list[type]]:
    """Return services, made of their classes where need be, and classes of actors."""
    services, actors = [], []
    for one in [] if found is None else found if isinstance(found, list | tuple) else [found]:
        if hasattr(one, "__mapping__"):
            services.append(one() if isinstance(one, type) else one)
        elif isinstance(one, type):
            actors.append(one)
        else:
            raise ConfigurationError(f"{one!r} is neither a service nor the class of an actor")
    return services, actors
