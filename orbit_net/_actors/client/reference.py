"""The handle that invokes an actor by method name."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json, write_value_json
from orbit_net._base.validation import Timeout, timeout_of
from orbit_net._transports.common.model.message import new_invocation
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import Invocation

if TYPE_CHECKING:
    import inspect
    from collections.abc import Awaitable, Sequence

    from orbit_net.model import AddressableReference, NodeId


class Sender(Protocol):
    """The part of :class:`ActorNode` that sends invocations."""

    async def invoke(
        self, invocation: Invocation, *, timeout: Timeout = None, idempotent: bool = False, via: Sequence[NodeId] = ()
    ) -> str:
        """Run an invocation and return its result as JSON."""


@set_module("orbit_net.actors")
class ActorRef:
    """A lightweight handle that invokes one actor by method name. Get one from :meth:`ActorNode.ref`.

    Args:
        node: The node that sends the invocations.
        reference: The actor.
        timeout: The limit for each invocation, or None for the node's default.
        idempotent: The methods that may be retried after a lost connection.
        via: Nodes to route the invocations through, in order.
    """

    __slots__ = ("_node", "idempotent", "reference", "timeout", "via")

    def __init__(
        self,
        node: Sender,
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
        """Invoke a method of the actor and return its result. Arguments and result are JSON values.

        Cancellation stops the waiting, but a method that has started still finishes.

        Raises:
            InvocationFailed: The method failed or does not exist.
            ConnectionLost: The connection broke after sending, so the method may have run.
            OrbitTimeout: The deadline passed. Its subclass :class:`Overloaded` guarantees that nothing ran.
            ClusterError: No node hosts the type, or the directory failed.
            DecodeError: The result is not valid JSON.
            ConfigurationError: The arguments are not JSON, mix positional and named ones, or are too large.
        """
        # ``arguments`` is one JSON value: a list or an object.
        if positional and named:
            raise ConfigurationError(f"{method} got both positional and named arguments; pass only one kind")
        return await self.carry(method, named or list(positional))

    async def carry(
        self, method: str, given: dict[str, Any] | list[Any], signature: inspect.Signature | None = None
    ) -> Any:
        """Invoke a method of the actor like :meth:`invoke`, with the arguments ``given`` as one list or dict.

        ``signature`` is the method's signature. It is used to convert named arguments to positional ones for Orbit-RS
        nodes, which accept only those.
        """
        return self._parsed(method, await self._send(method, given, signature))

    def _parsed(self, method: str, value: str) -> Any:
        try:
            return read_json(value)
        except ValueError as error:
            raise DecodeError(f"the return value of {self.reference}.{method} is not JSON: {error}") from None

    def _send(self, method: str, given: Any, signature: inspect.Signature | None) -> Awaitable[str]:
        return self._node.invoke(
            new_invocation(Invocation, self.reference, method, arguments_text(method, given), signature),
            timeout=self.timeout,
            idempotent=method in self.idempotent,
            via=self.via,
        )

    def __repr__(self) -> str:
        return f"<ActorRef {self.reference}>"


def arguments_text(method: str, given: Any) -> str:
    """Return the JSON of an invocation's arguments. Raises :class:`ConfigurationError`."""
    if given == []:  # hot path
        return "[]"
    try:
        return write_value_json(given)
    except (TypeError, ValueError) as error:
        raise ConfigurationError(f"the arguments of {method} cannot be written as JSON: {error}") from error
