"""The paths that a server answers."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from grpclib.const import Cardinality, Handler

from orbit_net._base.validation import bad
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection


def handlers_by_path(services: Collection[Any]) -> dict[str, Handler]:
    """Return what answers each path; raises :class:`ConfigurationError` for what is no service, or one too many."""
    handlers: dict[str, Handler] = {}
    given: Any = services
    # One service without a list around it is what is most often given by mistake.
    if not isinstance(given, Iterable) or hasattr(given, "__mapping__"):
        raise bad("services", services, "a list of services")
    for service in services:
        mapping = getattr(service, "__mapping__", None)
        if isinstance(service, type):
            raise ConfigurationError(f"{service!r} is a class; a service is an object: {service.__name__}()")
        if mapping is None:
            raise ConfigurationError(f"{service!r} is not a service: it has no __mapping__")
        for path, handler in mapping().items():
            if path in handlers:
                raise ConfigurationError(f"two services answer {path}; the second is {service!r}")
            if not isinstance(handler, Handler):
                raise bad(f"the handler of {path} in {service!r}", handler, "a grpclib.const.Handler")
            if not isinstance(handler.cardinality, Cardinality):
                raise bad(f"the cardinality of {path} in {service!r}", handler.cardinality, "a Cardinality")
            handlers[path] = handler
    return handlers
