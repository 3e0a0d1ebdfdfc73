"""Maps generated classes to and from their full protobuf names, for well-known types, ``Any`` and extensions.

Classes from betterproto2's plugin declare neither their name nor their pool; both are derived from their module.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from orbit_net._base.log.escape import quoted
from orbit_net._rpc.codec.failures import UnknownTypeError
from orbit_net._rpc.codec.foreign import google_class

if TYPE_CHECKING:
    from betterproto2 import MessagePool

    from orbit_net._rpc.codec.fields import Kind


URL_PREFIX: Final = "type.googleapis.com/"

SPECIAL: Final = frozenset(
    {"Any", "Duration", "FieldMask", "ListValue", "Struct", "Timestamp", "Value"}
    | {f"{name}Value" for name in ("Bool", "Bytes", "Double", "Float", "Int32", "Int64", "String", "UInt32", "UInt64")}
)
"""The well-known types that have a JSON form of their own."""

WELL_KNOWN_FILES: Final = ("any", "duration", "empty", "field_mask", "struct", "timestamp", "wrappers", "type", "api")
"""The files in ``google/protobuf`` that, with their imports, declare all the well-known types."""

PROTOBUF_FILES: Final = tuple(
    f"google/protobuf/{name}.proto" for name in (*WELL_KNOWN_FILES, "source_context", "descriptor", "compiler/plugin")
)
"""The files whose descriptors come with google.protobuf, so that generated modules leave them out."""

ORBIT_PACKAGES: Final = ("orbit.consensus", "orbit.node", "orbit.shared", "orbit.transactions")
"""The proto packages that applications can import. Their classes and their files are in ``orbit_net.proto``."""

_BUNDLED_PACKAGES: Final = ("authpb", "etcdserverpb", "grpc.health.v1", "mvccpb")
"""Further packages in ``orbit_net.proto`` whose types its own ``Any`` finds without an import."""

FILES: Final = "_orbit_net_files"
"""The attribute of a message pool that lists the arguments of each :func:`orbit_net.message.register_files`."""

ORBIT_IMPORTERS: Final[WeakSet[MessagePool]] = WeakSet()
"""The pools of the generated folders whose protos import Orbit's."""

_EXTENSIONS: Final = "_orbit_net_extensions"


def register(pool: MessagePool, cls: Any, name: str, extends: str) -> None:
    """Add a message class to ``pool``: under ``name``, or as a set of extensions of the message ``extends``."""
    if extends:
        vars(pool).setdefault(_EXTENSIONS, {}).setdefault(extends, []).append(cls)
    else:
        pool.url_to_type[URL_PREFIX + name], pool.type_to_url[cls] = cls, URL_PREFIX + name


def extensions_of(cls: Any) -> list[Any]:
    """Return the classes that declare extensions of ``cls``, from the modules imported so far."""
    by_name: dict[str, list[Any]] = getattr(getattr(cls, "__proto_pool__", None), _EXTENSIONS, {})
    return by_name.get(getattr(cls, "__proto_name__", ""), [])


def find_type(any_class: Any, url: str, pool: MessagePool | None = None) -> Any:
    """Return the class for a type URL, of whatever host, from ``pool`` or else the pool of ``any_class``.

    A type that the pool lacks may be a well-known one, one of ``google.rpc``, from an imported ``_pb2`` module, or
    one of Orbit's.
    """
    pool = pool or getattr(any_class, "__proto_pool__", None) or sys.modules[any_class.__module__].default_message_pool
    _, slash, name = url.rpartition("/")
    found = pool.url_to_type.get(url) or (slash and pool.url_to_type.get(URL_PREFIX + name))
    if slash and not found:
        package = ".".join(name.split(".")[:2])
        if package in ("google.protobuf", "google.rpc"):
            found = _installed_type(package, name)
        found = found or google_class(name)
        if not found and package in ORBIT_PACKAGES:
            found = _installed_type(package, name)
        if not found and any_class.__module__.startswith("orbit_net.proto."):
            bundled = next((one for one in _BUNDLED_PACKAGES if name.startswith(f"{one}.")), None)
            found = bundled and _installed_type(bundled, name)
    if not found:
        raise UnknownTypeError(
            f"cannot unpack the unregistered type {quoted(url, 200)}; import the module that defines it"
        )
    return found


def _installed_type(package: str, name: str) -> Any:
    return import_module(f"orbit_net.proto.{package}").default_message_pool.url_to_type.get(URL_PREFIX + name)


def well_known(cls: Any) -> str | None:
    """Return the name of a message or enum of the package ``google.protobuf``, and None for any other."""
    declared: str | None = getattr(cls, "__proto_name__", None)
    if declared is None:
        return cls.__name__ if cls.__module__.endswith("google.protobuf") else None
    package, _, name = declared.rpartition(".")
    return name if package == "google.protobuf" else None


def takes_null(kind: Kind) -> bool:
    """Whether JSON's ``null`` is a value of the type, rather than the absence of one."""
    return kind.cls is not None and well_known(kind.cls) in ("Value", "NullValue")


def enum_names(cls: Any) -> dict[str, int]:
    """Return the numbers of an enum by the names that JSON may have. Of a number's names, the one to write is first."""
    return {**getattr(cls, "__proto_json_names__", {}), **_proto_names(cls)}


def _proto_names(cls: Any) -> dict[str, int]:
    declared: dict[str, int] | None = getattr(cls, "__proto_values__", None)
    if declared is not None:
        return declared
    renamed: dict[str, int] = cls.betterproto_renamed_proto_names_to_value()
    return renamed | {name: int(one) for name, one in cls.__members__.items() if one not in renamed.values()}
