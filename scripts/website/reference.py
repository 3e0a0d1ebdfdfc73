"""The reference: a page for each public module, made of its docstrings."""

from __future__ import annotations

import pkgutil
import re
from importlib import import_module

GROUPS = {
    "Calls": (
        *("client", "server", "sync", "errors", "status", "details", "interceptor", "interceptors", "codec"),
        *("message", "health", "reflection", "channelz", "orca", "load", "frameworks", "testing"),
    ),
    "Clusters": ("node", "model", "directory", "actors", "messaging", "transactions", "raft", "keyspace", "security"),
    "Observing": ("observe", "telemetry", "telemetry.prometheus", "telemetry.opentelemetry", "telemetry.logging"),
    "Tools": ("benchmark", "compiler"),
    "Transport and protocols": ("net", "proto"),
    "Migration": ("grpcio", "grpcio.aio", "grpcio.experimental", "grpclib", "orbit_rs"),
}
"""The public modules (docs/reference/compatibility.md). tests/compat checks the same modules."""

_TREES = {
    "orbit_net.grpclib": "The modules of grpclib under their own names, for code that was written for grpclib.",
    "orbit_net.proto": "Messages, stubs and service bases generated from the protos that orbit_net ships.",
}
"""Packages whose submodules are public too, with a summary of each. Their pages only list the names."""
_PRIVATE_IN_TREE = re.compile(r"\._|_descriptors$|\.message_pool$")

_PAGE = """# {module}

```{{eval-rst}}
.. automodule:: {module}
   :members: {members}
   :show-inheritance:
```
{elsewhere}"""
_INDEX = """# API reference

These modules are public and covered by the [compatibility guarantees](../compatibility.md).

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
_ROLE = re.compile(r":\w+(?::\w+)?:`~?([^`]+)`")


def public() -> dict[str, list[str]]:
    """Return the public modules, and the public names of each."""
    modules = [f"orbit_net.{name}" for names in GROUPS.values() for name in names]
    modules += [module for tree in _TREES for module in _submodules(tree)]
    return {module: _names(module) for module in modules}


def _names(module: str) -> list[str]:
    """Return the public names. The adapter's ``__all__`` is grpcio's, which leaves some out."""
    found = vars(import_module(module))
    names = list(found.get("__all__", ()))
    if module.startswith("orbit_net.grpcio"):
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
    texts = _pages({module: names[module] for module in names if not module.startswith(tuple(_TREES))})
    texts |= {tree: _tree_page(tree, names) for tree in _TREES}
    found = {f"{module.removeprefix('orbit_net.')}.md": text for module, text in texts.items()}
    groups = [
        _GROUP.format(caption=caption, rows="\n".join(map(_row, modules)), pages="\n".join(modules))
        for caption, modules in GROUPS.items()
    ]
    return {**found, "index.md": _INDEX.format(groups="\n".join(groups))}


def _pages(names: dict[str, list[str]]) -> dict[str, str]:
    """Document each object in the first module that exports it, and link to it from the others."""
    seen: dict[int, str] = {}
    texts = {}
    for module, public_names in names.items():
        own, others = [], []
        for name in public_names:
            value = getattr(import_module(module), name)
            first = seen.setdefault(id(value), module)
            (own if first == module else others).append((name, first))
        elsewhere = "".join(f"- `{name}`: see [`{first}`]({first[10:]}.md)\n" for name, first in others)
        texts[module] = _PAGE.format(
            module=module,
            members=", ".join(name for name, _ in own),
            elsewhere=f"\nAlso exported here:\n\n{elsewhere}" if elsewhere else "",
        )
    return texts


def _tree_page(tree: str, names: dict[str, list[str]]) -> str:
    rows = [
        f"| `{module}` | {', '.join(f'`{name}`' for name in names[module])} |"
        for module in names
        if module.startswith(tree) and names[module]
    ]
    return "\n".join([f"# {tree}", "", _TREES[tree], "", "| module | names |", "|---|---|", *rows, ""])


def _row(name: str) -> str:
    module = f"orbit_net.{name}"
    first = _TREES.get(module) or (import_module(module).__doc__ or "").partition("\n\n")[0].replace("\n", " ")
    text = _ROLE.sub(r"`\1`", first).replace("``", "`")
    return f"| [`orbit_net.{name}`]({name}.md) | {text} |"
