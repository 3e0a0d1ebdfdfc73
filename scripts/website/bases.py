"""Base classes in the API reference: private ones are hidden, and their members appear in the public subclass."""

from __future__ import annotations

from collections.abc import Collection
from typing import Generic


def _is_private(base: type, public: Collection[int]) -> bool:
    return base.__module__.startswith("orbit_net.") and id(base) not in public


def visible(cls: type, public: Collection[int]) -> list[type]:
    """Return the bases to show, with each private one replaced by its own. ``public`` has the IDs of public objects."""
    found: list[type] = []
    for base in cls.__bases__:
        if _is_private(base, public) or base.__name__.startswith("_"):
            found += visible(base, public)
        elif base not in (object, Generic):
            found.append(base)
    return list(dict.fromkeys(found))


def options(cls: type, public: Collection[int]) -> list[str]:
    """Return the options of a class's ``autoclass`` directive."""
    found = [":members:"]
    if visible(cls, public):
        found.append(":show-inheritance:")
    if any(_is_private(base, public) for base in cls.__mro__):
        # The option lists the classes whose members are left out.
        others = {base.__name__ for base in cls.__mro__ if not _is_private(base, public)} - {cls.__name__}
        found.append(f":inherited-members: {', '.join(sorted(others))}")
    return found
