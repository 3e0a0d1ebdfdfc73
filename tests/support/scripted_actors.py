"""Durable actors whose turns a test gives as functions."""

from __future__ import annotations

from itertools import count
from types import new_class
from typing import TypeVar

from orbit_net.actors import Actor

__all__ = ["Scripted", "run", "scripted"]

State = TypeVar("State")

_functions = {}
_numbers = count()


class Scripted(Actor[State]):
    """Runs the functions of :func:`run`, which are in the same process."""

    async def execute(self, number: int) -> None:
        """Replace a function by its result."""
        _functions[number] = _functions[number](self)


def scripted(state, name="Box", **members):
    """Return an actor class with this state."""
    return new_class(name, (Scripted[state],), exec_body=lambda namespace: namespace.update(members))


async def run(proxy, function):
    """Call ``function(actor)`` as one turn, and return its result without any conversion."""
    number = next(_numbers)
    _functions[number] = function
    try:
        await proxy.execute(number)
        return _functions[number]
    finally:
        del _functions[number]
