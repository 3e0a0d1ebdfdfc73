"""The reference: a page for each public module, made of its docstrings."""

from __future__ import annotations

import inspect
import pkgutil
import re
from functools import cache
from importlib import import_module
from typing import Any, get_origin

from . import bases
from .sections import sections

GROUPS = {
    "Calls": (
        *("client", "server", "sync", "errors", "status", "details", "interceptor", "interceptors", "codec"),
        *("message", "protobuf", "health", "reflection", "channelz", "orca", "frameworks", "testing"),
    ),
    "Clusters": ("node", "model", "directory", "actors", "transactions", "raft", "keyspace", "security"),
    "Observing": ("observe", "telemetry", "telemetry.prometheus", "telemetry.opentelemetry", "telemetry.logging"),
    "Tools": ("benchmark", "compiler"),
    "Transport and protocols": ("net", "proto"),
    "Orbit-RS": ("orbit_rs",),
    "Migration": ("grpcio", "grpcio.aio", "grpcio.experimental", "grpclib"),
}
"""The public modules (docs/reference/compatibility.md). tests/releases checks the same modules."""

_MAIN = {
    "orbit_rs": (
        *("OrbitConnectionService", "OrbitHealthService", "GrpcTransactionMessageSender", "GrpcRaftTransport"),
        "ConnectionPool",
    ),
    "client": ("Channel", "ChannelSettings", "TlsConfig", "RetryPolicy", "ClientStream"),
    "server": ("Server", "ServerSettings", "ServerStream", "WebSettings", "current_call", "blocking", "serve_workers"),
    "sync": ("Channel", "Server"),
    "status": ("Status",),
    "errors": ("OrbitError", "RpcError", "InvocationFailed", "SaveInDoubt"),
    "interceptor": ("Interceptor", "Call"),
    "health": ("HealthRegistry",),
    "testing": ("virtual_time",),
    "actors": ("Actor", "connect", "transactional", "stored_as"),
    "node": ("EmbeddedNode", "OrbitNode", "NodeConfig"),
}
"""The names with which the reference opens."""

_FACADES = {"orbit_net.orbit_rs"}
"""Modules whose users need no other. Their pages also document what an earlier page has, instead of linking to it."""

_PLUMBING = {
    "ConnectionPool": ("endpoint",),
    "OrbitConnectionService": ("exposed",),
    "RaftConsensus": ("recognition", "snapshot_travels"),
    "RaftService": ("exposed",),
    "TransactionService": ("exposed", "gate"),
}
"""Members that stay public, but are left out of the pages because programs neither call nor implement them."""

_TREES = {
    "orbit_net.grpclib": "The modules of grpclib under their own names, for code that was written for grpclib.",
    "orbit_net.proto": "Messages, stubs and service bases generated from the protos that orbit_net ships.",
}
"""Packages whose submodules are public too, with a summary of each. Their pages only list the names."""
_PRIVATE_IN_TREE = re.compile(r"\._|_descriptors$|\.message_pool$")

_PAGE = """# {module}

```{{eval-rst}}
.. automodule:: {module}
```
{sections}{elsewhere}"""
_INDEX = """# API reference

These modules are public and covered by the [compatibility guarantees](../compatibility.md).

## The main names

Most programs need only these.

| Module | Names |
|---|---|
{main}

{groups}
"""
_GROUP = """## {caption}

| Module | Contents |
|---|---|
{rows}

```{{toctree}}
:hidden:
:caption: {caption}

{pages}
```
"""
_MODULE_PREFIX = re.compile(r"(?:\w+\.)+")
_CONSTANT_DEFAULT = re.compile(r"(?<== )[A-Z_]+(?=[,)])")
_ROLE = re.compile(r":\w+(?::\w+)?:`~?([^`]+)`")


def public() -> dict[str, list[str]]:
    """Return the public modules, and the public names of each."""
    modules = [f"orbit_net.{name}" for names in GROUPS.values() for name in names]
    modules += [module for tree in _TREES for module in _submodules(tree)]
    return {module: _names(module) for module in modules}


def _names(module: str) -> list[str]:
    """Return the public names. The adapter's ``__all__`` is grpcio's, which leaves some out."""
    imported = import_module(module)
    names = list(vars(imported).get("__all__", ()))
    if module.startswith("orbit_net.grpcio"):
        found = {name: getattr(imported, name) for name in dir(imported)}  # some are imported on first use
        ours = [
            name for name, value in found.items() if getattr(value, "__module__", "").startswith("orbit_net.grpcio")
        ]
        names += [name for name in ours if name not in names and name[0] != "_"]
    return names


def _submodules(tree: str) -> list[str]:
    found = pkgutil.walk_packages(import_module(tree).__path__, f"{tree}.")
    return [module.name for module in found if not _PRIVATE_IN_TREE.search(module.name)]


def pages() -> dict[str, str]:
    """Return a page for each module, and one that lists them, by file name."""
    names = public()
    texts = _pages({module: names[module] for module in names if ".".join(module.split(".")[:2]) not in _TREES})
    texts |= {tree: _tree_page(tree, names) for tree in _TREES}
    found = {f"{module.removeprefix('orbit_net.')}.md": text for module, text in texts.items()}
    groups = [
        _GROUP.format(caption=caption, rows="\n".join(map(_row, modules)), pages="\n".join(modules))
        for caption, modules in GROUPS.items()
    ]
    main = (
        f"| [`orbit_net.{module}`]({module}.md) | {', '.join(_link(module, name) for name in chosen)} |"
        for module, chosen in _MAIN.items()
    )
    return {**found, "index.md": _INDEX.format(main="\n".join(main), groups="\n".join(groups))}


def _link(module: str, name: str) -> str:
    """Return a reference to a name. Raises :class:`AttributeError` if the module lacks it."""
    getattr(import_module(f"orbit_net.{module}"), name)
    if f"orbit_net.{module}" in _FACADES:
        return f"`{name}`"
    return f"{{py:obj}}`~orbit_net.{module}.{name}`"


def _pages(names: dict[str, list[str]]) -> dict[str, str]:
    """Document each object in the first module that exports it, and link to it from the others, except facades."""
    seen: dict[int, str] = {}
    texts = {}
    for module, public_names in names.items():
        values = {name: getattr(import_module(module), name) for name in public_names}
        own, others, repeated = [], [], set()
        for name, value in values.items():
            first = seen.setdefault(id(value), module)
            if first != module and module in _FACADES:
                own.append(name)
                repeated.add(name)
            elif first != module:
                others.append(f"- `{name}`: see [`{first}`]({first.removeprefix('orbit_net.')}.md)\n")
            else:
                own.append(name)
        texts[module] = _PAGE.format(
            module=module,
            sections="".join(
                _section(module, heading, members, repeated) for heading, members in sections(module, own).items()
            ),
            elsewhere=f"\n## Also exported\n\n{''.join(others)}" if others else "",
        )
    return texts


def _section(module: str, heading: str, names: list[str], repeated: set[str]) -> str:
    """Return a section. The ``repeated`` names are not indexed, so that references to them have one target."""
    directives = "\n\n".join(
        _directive(module, name) + ("\n   :no-index:" if name in repeated else "") for name in names
    )
    return (f"\n## {heading}\n" if heading else "") + f"\n```{{eval-rst}}\n{directives}\n```\n"


def _directive(module: str, name: str) -> str:
    value = getattr(import_module(module), name)
    if inspect.isclass(value):
        kind = "exception" if issubclass(value, BaseException) else "class"
        options = bases.options(value, _public_ids())
        if name in _PLUMBING:
            options.append(f":exclude-members: {', '.join(_PLUMBING[name])}")
        return "\n   ".join([f".. auto{kind}:: {name}", *options])
    if inspect.isroutine(value):
        return f".. autofunction:: {name}"
    if name in getattr(import_module(module), "__annotations__", ()):
        return f".. autodata:: {name}\n   :no-value:"
    # For a re-exported constant or type alias, autodata would show the docstring of its type.
    if isinstance(value, (int, str)) or get_origin(value):
        return f".. py:data:: {name}\n   :value: {_MODULE_PREFIX.sub('', repr(value))}"
    return f".. py:data:: {name}"


@cache
def _public_ids() -> set[int]:
    return {id(getattr(import_module(module), name)) for module, names in public().items() for name in names}


def hide_private_bases(app: Any, name: str, cls: type, options: Any, shown: list[type]) -> None:
    """Handle Sphinx's ``autodoc-process-bases`` event."""
    shown[:] = bases.visible(cls, _public_ids())


def anchor_repeated(app: Any, domain: str, kind: str, content: Any) -> None:
    """Handle Sphinx's ``object-description-transform`` event: "On this page" lists only objects with an anchor."""
    signature = content.parent[0]
    if signature.get("module") in _FACADES and not signature["ids"]:
        signature["ids"].append(f"{signature['module']}.{signature['fullname']}")


def show_numeric_defaults(
    app: Any, kind: str, name: str, value: Any, options: Any, signature: str | None, returns: str | None
) -> tuple[str, str | None] | None:
    """Handle Sphinx's ``autodoc-process-signature`` event: replace the name of a numeric constant by its value."""
    if not signature:
        return None
    function = value.__init__ if inspect.isclass(value) else value
    constants = getattr(inspect.unwrap(function), "__globals__", {})

    def shown(found: re.Match[str]) -> str:
        constant = constants.get(found[0])
        return repr(constant) if type(constant) in (int, float) else found[0]

    return _CONSTANT_DEFAULT.sub(shown, signature), returns


def _tree_page(tree: str, names: dict[str, list[str]]) -> str:
    rows = [
        f"| `{module}` | {', '.join(f'`{name}`' for name in names[module])} |"
        for module in names
        if f"{module}.".startswith(f"{tree}.") and names[module]
    ]
    return "\n".join([f"# {tree}", "", _TREES[tree], "", "| module | names |", "|---|---|", *rows, ""])


def _row(name: str) -> str:
    module = f"orbit_net.{name}"
    first = _TREES.get(module) or (import_module(module).__doc__ or "").partition("\n\n")[0].replace("\n", " ")
    text = _ROLE.sub(r"`\1`", first).replace("``", "`")
    return f"| [`orbit_net.{name}`]({name}.md) | {text} |"
