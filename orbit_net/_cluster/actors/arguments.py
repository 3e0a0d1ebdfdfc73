"""Arguments of an invocation as Orbit-RS writes and reads them: an array always, wrapped ones from its client."""

from __future__ import annotations

import inspect
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from orbit_net._base.strict_json import read_json, write_json
from orbit_net._cluster.actors.envelope import unwrap
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net.model import Invocation


def in_order(invocation: Invocation) -> Invocation:
    """Return the invocation with its arguments in an array, in the order of the method's parameters.

    Raises :class:`ConfigurationError` where that order is not known, or JSON has no form for a default that is needed.
    """
    if not invocation.arguments.startswith("{"):
        return invocation
    named = read_json(invocation.arguments)
    try:
        return replace(invocation, arguments=write_json(_ordered(invocation, named) if named else []))
    except (TypeError, ValueError) as error:
        what = f"{invocation.reference}.{invocation.method}"
        raise ConfigurationError(f"the arguments of {what} cannot be put in order: {error}") from error


def _ordered(invocation: Invocation, named: dict[str, Any]) -> list[Any]:
    signature = invocation.signature
    if signature is None:
        raise ConfigurationError(
            f"the node of {invocation.reference} takes no named arguments, and the order of those of "
            f"{invocation.method} is not known; pass them by position, or use a proxy of the class"
        )
    bound = signature.bind(None, **named)
    given = [name for name in signature.parameters if name in bound.arguments]
    if signature.parameters[given[-1]].kind is inspect.Parameter.VAR_KEYWORD:
        raise ConfigurationError(
            f"the node of {invocation.reference} takes no named arguments, and those of {invocation.method} that have "
            "no parameter have no order"
        )
    bound.apply_defaults()
    # Defaults stand only where a gap would be. Behind the last argument that was given they are left to the node that
    # runs the method, whose class may be a newer one.
    names = [name for name, one in signature.parameters.items() if one.kind is not inspect.Parameter.VAR_POSITIONAL]
    return [bound.arguments[name] for name in names[1 : names.index(given[-1]) + 1]]


def unwrapped(invocation: Invocation) -> Invocation:
    """Return the invocation with plain arguments where :func:`~orbit_net._cluster.actors.envelope.unwrap` finds others.

    For what is sent on, or given to a user's function; an actor's arguments are unwrapped when they are read.
    """
    # A look at the text, which is cheap: only the few that may be wrapped are parsed once more.
    if '"dynamic"' not in invocation.arguments:
        return invocation
    try:
        given = read_json(invocation.arguments)
    except ValueError:
        return invocation
    values = unwrap(given)
    if values is given:
        return invocation
    return replace(invocation, arguments=write_json(values), wrapped=False)
