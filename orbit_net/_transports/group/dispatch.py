"""The one table by which a leader finds the evaluation of a request.

A request is a JSON array whose first item is its kind. A route names the tuple that reads that array, and the function
that evaluates it. Each part of a node adds the routes of its own requests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.common.replication import Evaluation, Read, Route, Routes


class Dispatcher:
    """The routes of one member, by kind."""

    def __init__(self) -> None:
        self._routes: dict[str, Route] = {}

    def add(self, routes: Routes) -> None:
        """Add routes, each in place of an earlier one of its kind."""
        self._routes.update(routes)

    def evaluate(self, fields: Sequence[Any], read: Read) -> Evaluation:
        """Return the result and the writes of a request. Raises :class:`ValueError` if it has no route."""
        route = self._routes.get(fields[0])
        if route is None:
            raise ValueError("it is of an unknown kind" if self._routes else "it is not an EmbeddedNode")
        return route.evaluate(route.request(*fields), read)
