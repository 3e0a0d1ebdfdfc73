"""Builds google.protobuf's descriptors from the files that generated modules have registered.

Each generated folder gets its own descriptor pool. If the folder's files were in the default pool, they could conflict
with ``_pb2`` modules or with another version of the same protos.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Any, Final

from orbit_net._base.fork import fork_safe_lock, notice_fork
from orbit_net._rpc.codec.pool import FILES, ORBIT_IMPORTERS, PROTOBUF_FILES

_REMEDY: Final = "generate its code and that of its imports again with orbit-net gen, or import its _pb2 module"
_lock: Final = fork_safe_lock()


@cache
def google(module: str) -> Any:
    """Return a module of google.protobuf."""
    try:
        return import_module(f"google.protobuf.{module}")
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(f"{error.name} is missing: pip install protobuf", name=error.name) from None


@cache
def _built_in() -> dict[str, bytes]:
    """Return google.protobuf's own files, which also adds them to its default pool."""
    modules = (name.removeprefix("google/protobuf/").replace(".proto", "_pb2") for name in PROTOBUF_FILES)
    files = (google(module.replace("/", ".")).DESCRIPTOR for module in modules)
    return {file.name: file.serialized_pb for file in files}


class _Folder:
    """The descriptor pool of one generated folder. ``errors`` has the cause for each file that could not be added."""

    def __init__(self) -> None:
        self.pool = google("descriptor_pool").DescriptorPool()
        self.errors: dict[str, str] = {}
        self.modules = -1
        self._added: dict[str, bytes] = {}

    def load(self, registered: list[tuple[dict[str, bytes], dict[str, bytes]]]) -> None:
        """Add the files of the modules that have been imported since the last call."""
        files = {name: data for _, imports in registered for name, data in imports.items()}
        files |= {name: data for own, _ in registered for name, data in own.items()} | _built_in()
        if any(files[name] != data for name, data in self._added.items()):  # a module was generated again
            self.pool, self._added = google("descriptor_pool").DescriptorPool(), {}
        self.errors = {}
        for name in files:
            self._add(name, files)
        self.modules = len(registered)

    def _add(self, name: str, files: dict[str, bytes]) -> bool:
        if name not in files:
            self.errors[name] = f"{name} is missing"
        elif name not in self._added and name not in self.errors:
            imports = google("descriptor_pb2").FileDescriptorProto.FromString(files[name]).dependency
            if not all(self._add(one, files) for one in imports):
                self.errors[name] = f"{name} lacks an import"
                return False
            try:
                self.pool.AddSerializedFile(files[name])
                self._added[name] = files[name]
            except (TypeError, KeyError) as error:  # the other files stay usable
                self.errors[name] = f"google.protobuf rejects {name}: {error}"
        return name in self._added


def find_descriptor(cls: Any, name: str, *, method: bool = False) -> Any:
    """Return a message or method by its full name, from the pool of the message class ``cls``. Raises LookupError."""
    causes: list[str] = []
    if not method and name.startswith("google.protobuf."):
        _built_in()
        with suppress(KeyError):  # so that a well-known type converts to its usual class
            return google("descriptor_pool").Default().FindMessageTypeByName(name)
    if hasattr(cls, "__proto_pool__"):
        pool, causes = _descriptor_pool(cls.__proto_pool__)
    else:
        pool = cls.DESCRIPTOR.file.pool if hasattr(cls, "DESCRIPTOR") else google("descriptor_pool").Default()
    try:
        return pool.FindMethodByName(name) if method else pool.FindMessageTypeByName(name)
    except KeyError:
        if method and cls.__module__.startswith("orbit_net.proto.orbit."):
            # An application's method can take one of Orbit's messages, whose pool does not have that method.
            for importer in list(ORBIT_IMPORTERS):
                with suppress(KeyError):
                    return _descriptor_pool(importer)[0].FindMethodByName(name)
        raise LookupError("; ".join([f"{name!r:.200} has no descriptor", *causes, _REMEDY])) from None


def _descriptor_pool(message_pool: Any) -> tuple[Any, list[str]]:
    """Return the descriptor pool of a generated folder, and the first causes of files that are missing from it."""
    state = vars(message_pool)
    notice_fork()
    with _lock:
        folder = state.get("_orbit_net_google") or state.setdefault("_orbit_net_google", _Folder())
        if folder.modules != len(registered := state.get(FILES, ())):
            folder.load(list(registered))
        return folder.pool, list(folder.errors.values())[:3]
