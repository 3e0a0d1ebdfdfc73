"""The settings of a server's web protocols.

The access log has every web request, including those that reach no handler. It never contains a query string or a
header. The status 499 means that the client disconnected before the response.

``json_defaults`` also writes default values, such as ``0`` and ``[]``. Message fields, ``optional`` fields and oneofs
are still omitted if they are not set.

With ``WebSettings(json_strict=True)``, an unknown field or enum name fails the call with INVALID_ARGUMENT, in every
protocol. That catches misspelled names, but also rejects a client whose protos are newer than the server's. Binary
requests are not affected.

With strict JSON, a REST route also rejects a query parameter that matches no field of the request, except for:

- Google's system parameters: any name that starts with ``$``, and ``access_token``, ``alt``, ``api_key``, ``callback``,
  ``fields``, ``key``, ``oauth_token``, ``prettyPrint``, ``quotaUser``, ``uploadType``, ``upload_protocol`` and
  ``userIp``. Of these, only ``$alt=json`` has an effect.
- API keys that ``openapi_patch`` declares with ``"in": "query"``.
"""

from __future__ import annotations

import json
import logging
import re
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import Seconds, duration, instance, invalid_argument, seconds
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable

_log: Final = logging.getLogger("orbit_net.server")

_ORIGIN: Final = re.compile(r"\*|[a-z][a-z0-9+.-]*://([a-z0-9_.-]+|\[[0-9a-f:.]+\])(:\d{1,5})?")
_DEFAULT_PORT: Final = re.compile(r"http://.*:80|https://.*:443")
_HOST: Final = re.compile(r"(\*|[a-z0-9_-]+)(\.[a-z0-9_-]+)*")
_SERVICE: Final = re.compile(r"\w+(\.\w+)*", re.ASCII)
_PATH: Final = re.compile(r"/[\w./~-]*", re.ASCII)

_INTERNAL: Final = ("/orbit.", "/etcdserverpb.", "/grpc.channelz.")
"""Path prefixes of the services that nodes and operators use."""


@set_module("orbit_net.server")
@dataclass(frozen=True, slots=True, kw_only=True)
class WebSettings:
    """Settings for Connect, gRPC-Web and JSON clients. Limits and timeouts are those of :class:`ServerSettings`.

    Args:
        cors_origins: The origins whose pages may call the server, such as ``https://shop.example``, or ``*`` for all.
            By default only pages of the server's own origin can.
        cors_credentials: Let those pages send cookies and client certificates. Not allowed with ``*``.
        health_path: The path of the ``GET`` health endpoint, or "" for none.
        internal_services: Full names of cluster and operator services to serve to web clients, such as
            ``etcdserverpb.KV``. The others of them accept only native gRPC.
        openapi_path: The path at which to serve the OpenAPI document, such as ``/openapi.json``, or "" for none. It
            has the comments of the protos, and interceptors do not protect it.
        openapi_patch: A JSON merge patch (RFC 7396) for that document, such as ``{"info": {"title": "Shop"}}``.
        docs_path: The path of a page that shows each method and lets the reader call it, such as ``/docs``, or "" for
            none. It contains the OpenAPI document, and interceptors protect only the calls.
        json_defaults: Write fields that have their default value, such as 0 and ``[]``. Unset messages, ``optional``
            fields and members of a oneof are still left out.
        json_proto_names: Write ``display_name`` instead of ``displayName``. Requests may always use both.
        trusted_proxies: IP addresses or networks of reverse proxies. Their ``x-forwarded-for``, ``-proto`` and
            ``-host`` headers are used, and ``ConnectionLimits.per_peer`` does not apply to them.
        access_log: Log each web request to the logger ``orbit_net.access``, at INFO.
        event_keepalive: Seconds between the comments that keep an idle event stream open. Infinity sends none.
        json_strict: Reject a JSON request with an unknown field or enum name, and a REST request with a query
            parameter that sets no field, with INVALID_ARGUMENT. By default they are ignored, so that a client may be
            newer than the server.
        allowed_hosts: The names that the ``Host`` header may have, such as ``shop.example``, ``*.shop.example`` or
            ``*``. Others get 403, which prevents DNS rebinding. IP addresses and ``localhost`` always pass. By default
            all names do, except from a page on the machine of a plaintext server without interceptors.

    Raises:
        ConfigurationError: A value is invalid.
    """

    cors_origins: tuple[str, ...] = ()
    cors_credentials: bool = False
    health_path: str = "/healthz"
    internal_services: tuple[str, ...] = ()
    openapi_path: str = ""
    openapi_patch: dict[str, Any] | None = field(default=None, hash=False)
    docs_path: str = ""
    json_defaults: bool = False
    json_proto_names: bool = False
    trusted_proxies: tuple[str, ...] = ()
    access_log: bool = False
    event_keepalive: Seconds = seconds(15.0)
    json_strict: bool = False
    allowed_hosts: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        self._check_names(
            "cors_origins", _ORIGIN.fullmatch, "a list of origins like 'https://shop.example': lower case, no path"
        )
        self._check_names(
            "internal_services", _SERVICE.fullmatch, "a list of full service names like 'etcdserverpb.KV'"
        )
        for name in self.internal_services:
            if not f"/{name}".startswith(_INTERNAL):
                raise ConfigurationError(
                    f"WebSettings.internal_services does not hide {name}: it only opens a node's own services"
                )
        self._check_names("allowed_hosts", _HOST.fullmatch, "a list of names like 'shop.example': lower case, no port")
        self._check_names("trusted_proxies", _is_network, "a list of IP addresses or networks like '10.0.0.0/8'")
        for name in ("cors_credentials", "json_defaults", "json_proto_names", "json_strict", "access_log"):
            instance(f"WebSettings.{name}", getattr(self, name), bool, optional=False)
        interval = duration("WebSettings.event_keepalive", self.event_keepalive, endless=True)
        object.__setattr__(self, "event_keepalive", interval)
        self._copy_patch()
        taken: dict[str, str] = {}
        for name, example in (("health_path", "/healthz"), ("openapi_path", "/openapi.json"), ("docs_path", "/docs")):
            path = getattr(self, name)
            instance(f"WebSettings.{name}", path, str, optional=False)
            if path and not _PATH.fullmatch(path):
                raise invalid_argument(f"WebSettings.{name}", path, f"a path like {example!r}, or ''")
            if path and taken.setdefault(path, name) != name:
                raise ConfigurationError(f"WebSettings.{name} and {taken[path]} are both {path!r}")
        if any(map(_DEFAULT_PORT.fullmatch, self.cors_origins)):
            raise invalid_argument(
                "WebSettings.cors_origins", self.cors_origins, "without default ports, which browsers omit"
            )
        if self.cors_credentials and "*" in self.cors_origins:
            raise ConfigurationError("WebSettings.cors_credentials needs explicit cors_origins, not '*'")

    def _copy_patch(self) -> None:
        instance("WebSettings.openapi_patch", self.openapi_patch, dict, optional=True)
        try:
            object.__setattr__(self, "openapi_patch", read_json(json.dumps(self.openapi_patch, allow_nan=False)))
        except (TypeError, ValueError):
            raise invalid_argument("WebSettings.openapi_patch", self.openapi_patch, "a dict of JSON values") from None

    def _check_names(self, name: str, is_valid: Callable[[str], object], expected: str) -> None:
        given: Any = getattr(self, name)
        is_list = isinstance(given, (list, tuple, set, frozenset))
        if not is_list or not all(isinstance(each, str) and is_valid(each) for each in given):
            raise invalid_argument(f"WebSettings.{name}", given, expected)
        object.__setattr__(self, name, tuple(given))


def _is_network(text: str) -> bool:
    try:
        ip_network(text)
    except ValueError:
        return False
    return True


def web_settings(web: Any) -> WebSettings | None:
    """Return the settings that a ``web=`` argument stands for, or None if the web protocols are off."""
    if isinstance(web, WebSettings):
        return web
    if web is not None and not isinstance(web, bool):
        raise invalid_argument("web", web, "True, False or a WebSettings")
    return WebSettings() if web else None


def warn_of_unused(settings: WebSettings) -> None:
    """Log the access settings that have no effect."""
    if settings.cors_credentials and not settings.cors_origins:
        _log.warning("WebSettings.cors_credentials has no effect without cors_origins")


def is_closed(settings: WebSettings, path: str) -> bool:
    """Return whether a method path belongs to an internal service that ``settings`` do not name."""
    return path.startswith(_INTERNAL) and path[1:].partition("/")[0] not in settings.internal_services
