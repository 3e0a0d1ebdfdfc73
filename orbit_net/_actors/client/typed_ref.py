"""The caller's side of an ``Actor`` on either kind of node: converts arguments and results by their annotations."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.argument_versions import parameter_versions, with_versions
from orbit_net._actors.classes.encoding import tags
from orbit_net._actors.classes.encoding.conversion import Mismatch, Visitor, visiting
from orbit_net._actors.classes.encoding.trailer import SPACES, tags_after
from orbit_net._actors.classes.encoding.unknown_fields import received
from orbit_net._actors.classes.results import Passed, read_result
from orbit_net._actors.classes.turn import Turn
from orbit_net._actors.client.reference import ActorRef, arguments_text
from orbit_net._transports.common.idempotency import check_key
from orbit_net._transports.streams.chain import calling
from orbit_net.errors import ConfigurationError, DecodeError

if TYPE_CHECKING:
    import inspect
    from collections.abc import Sequence

    from orbit_net._actors.classes.definition import ActorDefinition, MethodDefinition
    from orbit_net._actors.classes.encoding.unknown_fields import DroppedFields
    from orbit_net._actors.client.reference import Sender
    from orbit_net._base.validation import Timeout
    from orbit_net.model import AddressableReference, NodeId


class TypedRef(ActorRef):
    """A handle of an ``Actor``. :meth:`invoke` takes JSON values, and a proxy takes the annotated types.

    ``dropped`` gets the unknown fields of results outside a turn.
    """

    __slots__ = ("_definition", "_dropped", "_key")

    def __init__(
        self,
        sender: Sender,
        definition: ActorDefinition,
        reference: AddressableReference,
        dropped: DroppedFields,
        timeout: Timeout,
        idempotent: frozenset[str] = frozenset(),
        via: Sequence[NodeId] = (),
    ) -> None:
        super().__init__(sender, reference, timeout=timeout, idempotent=idempotent, via=via)
        self._definition = definition
        self._dropped = dropped
        self._key = ""

    def use_key(self, key: object) -> None:
        """Send an idempotency key with each call."""
        if not self._definition.stateful:
            name = self.reference.addressable_type
            raise ConfigurationError(f"{name} has no state, so it cannot store an idempotency key")
        self._key = str.__str__(check_key(key))  # a subclass may format all its values alike

    async def carry(
        self, method: str, given: dict[str, Any] | list[Any], signature: inspect.Signature | None = None
    ) -> Any:
        """Invoke a method. With the ``signature`` that a proxy passes, values are converted by their annotations."""
        text = await self._send(method, given, signature)
        if signature is None:
            return self._parsed(method, text)
        return self._result_of(self._definition.method(method), text)

    def _result_of(self, method: MethodDefinition, result: str | Passed) -> Any:
        """Convert a result by the method's annotation."""
        tree = None
        if type(result) is Passed:
            value = result.value
        else:
            assert isinstance(result, str)
            value = None if result == "null" else self._parsed(method.name, result)  # hot path: many return nothing
            if result[-1] in SPACES:
                tree = tags_after(result)
        if type(value) is method.plain_result and tree is None:  # hot path: nothing to convert
            return value
        turn = calling.get()
        keeper = turn.keep_unknown if isinstance(turn, Turn) and not turn.over else self._dropping
        try:
            return read_result(self._definition, method, value, keeper, tree)
        except Mismatch as error:
            raise DecodeError(f"{self.reference}.{method.name} ran, but returned an invalid {error}") from None

    def _dropping(self) -> Visitor:
        return self._dropped

    def _encoded(self, method: MethodDefinition, given: Any, turn: Turn | None) -> tuple[Any, str]:
        """Return the JSON value of typed arguments, and the ``tags`` of their header."""
        if type(given) is list and [*map(type, given)] == method.plain_types:  # hot path: nothing to convert
            return given, method.tags_of_untagged
        definition = method.sent
        before = tags.latest[0]
        is_named = isinstance(given, dict)
        arguments = ((), given) if is_named else (given, {})
        try:
            if (received or self._dropped.unreported) and (turn is None or turn.over):
                given = visiting(self._dropped, definition.encode, *arguments)[is_named]
            elif turn is None or turn.unknown is None:
                given = definition.encode(*arguments)[is_named]
            else:
                given = visiting(turn.unknown, definition.encode, *arguments)[is_named]
            tree = None if tags.latest[0] is before else tags.tags_of(given, tuples=False)
        except Mismatch as error:
            raise ConfigurationError(
                f"{self.reference.addressable_type}.{method.name}: invalid argument {error}"
            ) from None
        if definition.has_classes and (versions := parameter_versions(self._definition.actor_class, definition)):
            tree = with_versions(tree, given, versions)
        if tree is not None:
            return given, arguments_text(method.name, tree)
        return given, definition.tags_of_untagged
