"""The one table by which a leader finds the evaluation of a request.

A request is a JSON array whose first item is its kind. A route names the tuple that reads that array, and the function
that evaluates it. Each part of a node adds the routes of its own requests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._transports.common.replication import Evaluation, Read, Route, Routes


class Dispatcher:
    """The routes of one member, by kind.

    A leader also gets the requests of parts that only its peers run. ``load_defaults`` returns the routes for those. It
    is called at the first such request, so that a node imports no part that its group does not use.
    """

    def __init__(self, load_defaults: Callable[[], Routes] = dict) -> None:
        self._routes: dict[str, Route] = {}
        self._load_defaults = load_defaults

    def add(self, routes: Routes) -> None:
        """Add the routes of one of the node's own parts."""
        self._routes.update(routes)

    def evaluate(self, fields: Sequence[Any], read: Read) -> Evaluation:
        """Return the result and the writes of a request. Raises :class:`ValueError` if it has no route."""
        kind = fields[0]
        if kind not in self._routes:
            self._routes = {**self._load_defaults(), **self._routes}
        route = self._routes.get(kind)
        if route is None:
            raise ValueError("it is of an unknown kind" if self._routes else "it is not an EmbeddedNode")
        return route.evaluate(route.request(*fields), read)

    def may_skip_log(self, fields: Any) -> bool:
        """Return whether a request needs no entry if it changes nothing. It may be invalid."""
        try:
            return self._routes[fields[0]].may_skip_log
        except (TypeError, LookupError):
            return False
