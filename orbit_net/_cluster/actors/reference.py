"""What callers hold of an actor: a reference that invokes, and a proxy with the methods of the actor's class."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any, Protocol

from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json, write_json
from orbit_net._base.validation import Timeout, timeout_of
from orbit_net._cluster.actors.actor_type import MethodParameters, idempotent_methods
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import Invocation

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence

    from orbit_net.model import AddressableReference, NodeId


class _Node(Protocol):
    async def invoke(
        self, invocation: Invocation, *, timeout: Timeout, idempotent: bool, via: Sequence[NodeId]
    ) -> str: ...


@set_module("orbit_net.messaging")
class ActorRef:
    """One actor, wherever it lives. Cheap to make and to keep.

    ``timeout``: seconds (or a timedelta) for each invocation, None for the node's own; ``idempotent``: the names of
    the methods that may run twice; ``via``: the nodes that its messages pass on their way, in order.
    """

    __slots__ = ("_node", "idempotent", "reference", "timeout", "via")

    def __init__(
        self,
        node: _Node,
        reference: AddressableReference,
        *,
        timeout: Timeout = None,
        idempotent: frozenset[str] = frozenset(),
        via: Sequence[NodeId] = (),
    ) -> None:
        self._node = node
        self.reference = reference
        self.timeout = None if timeout is None else timeout_of(timeout)
        self.idempotent = idempotent
        self.via = tuple(via)

    async def invoke(self, method: str, /, *positional: Any, **named: Any) -> Any:
        """Run a method of the actor and return its value, both in JSON on their way.

        Raises :class:`InvocationFailed` when the method failed or does not exist; :class:`ConnectionLost` when the way
        broke after it was sent, so that it may have run; :class:`OrbitTimeout` when the time was up;
        :class:`ClusterError` when no node hosts the type or the directory failed; :class:`DecodeError` when another
        node answered with what is not JSON; :class:`ConfigurationError` for arguments that JSON has no
        form for, named and positional ones together, and an invocation too large for a message. An
        :class:`OrbitTimeout` that is :class:`Overloaded` says that there was no room, and nothing ran. Cancellation
        ends the waiting; a method that has begun runs all the same.
        """
        # ``arguments`` is one JSON value: a list or an object.
        if positional and named:
            raise ConfigurationError(f"{method} has positional and named arguments; the wire takes one kind at a time")
        return await self.carry(method, named or list(positional))

    async def carry(
        self, method: str, given: dict[str, Any] | list[Any], signature: inspect.Signature | None = None
    ) -> Any:
        """Do the same with the arguments of one kind; ``signature`` gives named ones their order where they need it."""
        try:
            arguments = write_json(given)
        except (TypeError, ValueError) as error:
            raise ConfigurationError(f"the arguments of {method} cannot be written as JSON: {error}") from error
        value = await self._node.invoke(
            Invocation(self.reference, method, arguments, signature=signature),
            timeout=self.timeout,
            idempotent=method in self.idempotent,
            via=self.via,
        )
        try:
            return read_json(value)
        except ValueError as error:
            raise DecodeError(f"the value of {self.reference}.{method} is not JSON: {error}") from None

    def __repr__(self) -> str:
        return f"<ActorRef {self.reference}>"


@set_module("orbit_net.messaging")
class ActorProxy:
    """The methods of an actor class, run where the actor lives; made by :meth:`ActorNode.proxy`."""

    __slots__ = ("_actor_class", "_ref")

    def __init__(self, actor_class: type, ref: ActorRef) -> None:
        self._actor_class = actor_class
        self._ref = ref

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        method = None if name.startswith("_") else MethodParameters.of(getattr(self._actor_class, name, None))
        if method is None:
            raise AttributeError(f"{self._actor_class.__name__} has no async method {name!r}")
        ref = self._ref

        async def call(*positional: Any, **named: Any) -> Any:
            # What does not fit fails here, as a call of the object itself would, and not on another node. By position
            # unless something is named: that is what every peer can read.
            if not named:
                method.check(positional, named)
                given: Any = list(positional)
            elif not positional and method.has(named):
                given = named
            else:
                given = _named(method.signature.bind(None, *positional, **named))
            return await ref.carry(name, given, method.signature)

        return call

    def __repr__(self) -> str:
        return f"<ActorProxy {self._ref.reference}>"


def _named(bound: inspect.BoundArguments) -> dict[str, Any]:
    """Return all arguments by name; raises :class:`ConfigurationError` for a method where that is not possible."""
    named: dict[str, Any] = {}
    for name, value in list(bound.arguments.items())[1:]:
        kind = bound.signature.parameters[name].kind
        if kind is inspect.Parameter.VAR_KEYWORD:
            named.update(value)
        elif kind in (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.POSITIONAL_ONLY):
            raise ConfigurationError(f"{name} has no name on the wire; pass all arguments by position")
        else:
            named[name] = value
    return named


def marked(actor_class: type | str) -> frozenset[str]:
    """Return the idempotent methods of a class; a bare name has none that are known."""
    return frozenset() if isinstance(actor_class, str) else idempotent_methods(actor_class)
