"""Converts an invocation's arguments between our forms and those of Orbit-RS: unnamed, and wrapped."""

from __future__ import annotations

import inspect
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_json, write_json
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net.model import Invocation


_WRAPPED: Final = {"value", "type_name"}


def unwrap(given: Any) -> Any:
    """Unwrap a list of Orbit-RS arguments, each ``{"value": …, "type_name": "dynamic"}``.

    Any other value is returned unchanged.
    """
    wrapped = isinstance(given, list) and all(map(_is_wrapped, given))
    return [one["value"] for one in given] if wrapped else given


def _is_wrapped(argument: Any) -> bool:
    return isinstance(argument, dict) and argument.keys() == _WRAPPED and argument["type_name"] == "dynamic"


def in_order(invocation: Invocation) -> Invocation:
    """Convert an invocation's named arguments to an array in parameter order, for a peer that requires that.

    Raises :class:`ConfigurationError` if the order is unknown, or a needed default is not JSON-serialisable.
    """
    if not invocation.arguments.startswith("{"):
        return invocation
    named = read_json(invocation.arguments)
    try:
        return replace(invocation, arguments=write_json(_ordered(invocation, named) if named else []))
    except (TypeError, ValueError) as error:
        what = f"{invocation.reference}.{invocation.method}"
        raise ConfigurationError(f"cannot convert the arguments of {what} to positional ones: {error}") from error


def _ordered(invocation: Invocation, named: dict[str, Any]) -> list[Any]:
    signature = invocation.signature
    if signature is None:
        raise ConfigurationError(
            f"cannot call {invocation.reference}.{invocation.method} with named arguments: its node accepts "
            "only positional ones, and the parameter order is not known; pass them by position, or use a "
            "proxy of the class"
        )
    bound = signature.bind(None, **named)
    given = [name for name in signature.parameters if name in bound.arguments]
    if signature.parameters[given[-1]].kind is inspect.Parameter.VAR_KEYWORD:
        raise ConfigurationError(
            f"cannot call {invocation.reference}.{invocation.method}: its node takes no named arguments, and "
            "**kwargs cannot be passed by position"
        )
    bound.apply_defaults()
    # Fill in defaults only for gaps. Trailing ones are left to the receiver, whose class may be newer.
    names = [name for name, one in signature.parameters.items() if one.kind is not inspect.Parameter.VAR_POSITIONAL]
    return [bound.arguments[name] for name in names[1 : names.index(given[-1]) + 1]]


def unwrapped(invocation: Invocation) -> Invocation:
    """Return the invocation with :func:`unwrap` applied to its arguments.

    This is for forwarding and for user callbacks. A local actor's arguments are unwrapped when they are bound.
    """
    # A cheap substring test avoids parsing most invocations twice.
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
