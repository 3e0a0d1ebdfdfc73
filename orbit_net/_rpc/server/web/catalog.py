"""The catalog of the methods that web clients can reach, read from the descriptors of a server's services.

It provides the REST routes and the OpenAPI document, and records which methods are declared free of side effects.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.codec.descriptor import MethodOptions
from orbit_net._rpc.codec.json.codec import dump_json, has_json
from orbit_net._rpc.server.descriptors import described_files
from orbit_net._rpc.server.web.bindings import bindings_of, ranked
from orbit_net._rpc.server.web.schema import ApiSchema, Method
from orbit_net._rpc.server.web.settings import is_closed
from orbit_net.errors import DecodeError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from grpclib.const import Handler

    from orbit_net._rpc.server.web.bindings import Binding
    from orbit_net._rpc.server.web.settings import WebSettings

_log: Final = logging.getLogger("orbit_net.server")

_ANNOTATIONS: Final = b"google/api/annotations.proto"


class Catalog:
    """The methods that web clients can reach. Descriptors are read on first use, or at once if they have REST routes.

    Args:
        settings: The web settings.
        services: The server's services. It may add more.
        json: Whether the server has the JSON codec, without which there are no REST routes.
    """

    def __init__(self, settings: WebSettings, services: Sequence[Any], *, json: bool) -> None:
        self.schema = ApiSchema()
        self._settings = settings
        self._services = services
        self._json = json
        self._described = 0
        self._safe: set[str] = set()
        self._methods: list[Method] = []
        """Those whose messages have a JSON form."""
        self._declared: list[Binding] = []
        self._ranked: list[Binding] = []
        self._document: bytes | None = None
        # An invalid annotation is then logged at the start.
        if any(_ANNOTATIONS in file for service in services for file in described_files(service)):
            self._update()

    def is_safe(self, path: str) -> bool:
        """Return whether a method has ``idempotency_level = NO_SIDE_EFFECTS``."""
        self._update()
        return path in self._safe

    @property
    def bindings(self) -> Sequence[Binding]:
        """The REST routes, in the order in which to try them."""
        self._update()
        return self._ranked

    def document(self, root: str) -> bytes:
        """Return the OpenAPI document for a server whose paths are below ``root``."""
        from orbit_net._rpc.server.web.openapi import document  # noqa: PLC0415 - off by default

        self._update()
        patch, proto_names = self._settings.openapi_patch or {}, self._settings.json_proto_names
        if self._document is None:
            for service in self._services:
                self.schema.comments.update(getattr(service, "__comments__", dict)())
            written = document(self.schema, self._methods, self._declared, patch, proto_names=proto_names)
            self._document = dump_json(written).encode()
        if not root or "servers" in patch:
            return self._document
        return b'%s,"servers":%s}' % (self._document[:-1], dump_json([{"url": root}]).encode())

    def _update(self) -> None:
        while self._described < len(self._services):
            self._described += 1
            self._add(self._services[self._described - 1])

    def _add(self, service: Any) -> None:
        handlers = {
            path: typed(path, each)
            for path, each in service.__mapping__().items()
            if not is_closed(self._settings, path)
        }
        if not handlers:
            return
        try:
            described = {method.path: method for method in self.schema.add(described_files(service))}
        except (DecodeError, ValueError):
            described = {}
        self._safe.update(path for path in handlers if path in described and described[path].is_safe)
        methods = [
            described.get(path) or _undescribed(path, handler)
            for path, handler in handlers.items()
            if self._json and has_json(handler.request_type) and has_json(handler.reply_type)
        ]
        self._methods += methods
        self._declared, errors, hidden = bindings_of(self.schema, methods, self._declared)
        self._ranked = ranked(self._declared)
        self._document = None
        for error in errors + hidden:
            _log.error("ignoring an invalid google.api.http route of %s", error)


def typed(path: str, handler: Handler) -> Handler:
    """Return a handler with its real cardinality and message classes. grpcio-style servicers register byte streams."""
    describe = getattr(getattr(handler.func, "__self__", None), "__typed_handler__", None)
    return handler if describe is None else describe(path) or handler


def _undescribed(path: str, handler: Handler) -> Method:
    client_streaming, server_streaming = handler.cardinality.value
    return Method(path, "", "", client_streaming, server_streaming, MethodOptions())
