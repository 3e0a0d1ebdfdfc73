"""Warns of an ``apply`` that may have deleted an actor's state by accident.

A result of None deletes the state, and a forgotten ``return`` gives None too. :mod:`core.operations` rejects that if
``apply`` has changed its argument. Otherwise only the source code shows the difference. A program may also rely on the
implicit None, so the deletion stands, and is logged.
"""

from __future__ import annotations

import ast
import inspect
import logging
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.log.escape import quoted

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._cluster.transactions.behaviour import Behaviour
    from orbit_net._cluster.transactions.core.messages import TransactionOperation

_log: Final = logging.getLogger("orbit_net.transactions")

_MAX_REVIEWED: Final = 256
"""Kinds of deletion that a node reviews. Clients choose the types of operations, so they must not fill the log."""


class DeletionReview:
    """Reviews the first deletion by each behaviour class and type of operation."""

    def __init__(self) -> None:
        self._reviewed: set[tuple[type, str, bool]] = set()

    def __call__(self, behaviour: Behaviour, operation: TransactionOperation, was_compared: bool) -> None:
        """Log a doubtful deletion. ``was_compared`` is whether the state was checked for a change in place."""
        name = quoted(operation.operation_type)
        kind = (type(behaviour), name, was_compared)
        if kind in self._reviewed or len(self._reviewed) >= _MAX_REVIEWED:
            return
        self._reviewed.add(kind)
        if _may_return_nothing(behaviour.apply):
            cause = "it can end without returning a value; end each path with 'return state', 'return None' or 'raise'"
        elif not was_compared:
            cause = "the transaction is too large to check whether it has changed the state in place instead"
        else:
            return
        text = "%s.apply() returned None for the operation %s, which deletes the actor's state: %s"
        _log.warning(text, type(behaviour).__name__, name, cause)


def _may_return_nothing(function: Any) -> bool:
    """Return whether a function has a bare ``return`` or can reach its end. Without its source, return False."""
    try:
        source = inspect.getsource(function)
        tree = ast.parse(f"if True:\n{source}" if source[0].isspace() else source)
    except Exception:  # noqa: BLE001 - the file may be missing, or may have changed since the import
        return False
    definition = next((node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)), None)
    if definition is None:  # a lambda
        return False
    has_bare_return = any(isinstance(node, ast.Return) and node.value is None for node in ast.walk(definition))
    return has_bare_return or _may_reach_end(definition.body)


def _may_reach_end(block: Sequence[ast.stmt]) -> bool:
    match block[-1] if block else None:
        case ast.Return() | ast.Raise():
            return False
        case ast.Expr(ast.Call(ast.Name("assert_never") | ast.Attribute(attr="assert_never"))):
            return False
        case ast.If(body=body, orelse=otherwise):
            branches = [body, otherwise]
        case ast.With(body=body):
            branches = [body]
        case ast.Try(body=body, orelse=otherwise, handlers=handlers):
            branches = [body + otherwise, *(handler.body for handler in handlers)]
        case ast.Match(cases=[*_, ast.match_case(pattern=ast.MatchAs(pattern=None), guard=None)] as cases):
            branches = [case.body for case in cases]
        case _:
            return True
    return any(map(_may_reach_end, branches))
