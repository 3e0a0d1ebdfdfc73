"""The caller's side of an ``Actor`` on either kind of node: converts arguments and results by their annotations."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.argument_versions import parameter_versions, with_versions
from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding import tags
from orbit_net._actors.classes.encoding.conversion import Mismatch, Visitor, visiting
from orbit_net._actors.classes.encoding.trailer import SPACES, tags_after
from orbit_net._actors.classes.encoding.unknown_fields import received
from orbit_net._actors.classes.results import read_result
from orbit_net._actors.classes.turn import Turn
from orbit_net._actors.client.reference import ActorRef, arguments_text
from orbit_net._transports.common.idempotency import check_key
from orbit_net._transports.streams.chain import calling
from orbit_net.errors import ConfigurationError, DecodeError

if TYPE_CHECKING:
    import inspect

    from orbit_net._actors.classes.encoding.unknown_fields import DroppedFields
    from orbit_net._actors.client.reference import Sender
    from orbit_net.model import AddressableReference


class TypedRef(ActorRef):
    """A handle of an ``Actor``. :meth:`invoke` takes JSON values, and a proxy takes the annotated types.

    ``dropped`` gets the unknown fields of results outside a turn.
    """

    __slots__ = ("_definition", "_dropped", "_key")

    def __init__(
        self, sender: Sender, actor_class: type, reference: AddressableReference, dropped: DroppedFields, **options: Any
    ) -> None:
        self._definition = ActorDefinition.of(actor_class)
        super().__init__(sender, reference, **options)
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
        value = None if text == "null" else self._parsed(method, text)  # hot path: most methods return nothing
        if signature is None:
            return value
        method_definition = self._definition.method(method)
        if type(value) is method_definition.plain_result and text[-1] not in SPACES:  # hot path: nothing to convert
            return value
        turn = calling.get()
        keeper = turn.keep_unknown if isinstance(turn, Turn) and not turn.over else self._dropping
        tree = tags_after(text) if text[-1] in SPACES else None
        try:
            return read_result(self._definition, method_definition, value, keeper, tree)
        except Mismatch as error:
            raise DecodeError(f"{self.reference}.{method} ran, but returned an invalid {error}") from None

    def _dropping(self) -> Visitor:
        return self._dropped

    def _encoded(self, method: str, given: Any, turn: Turn | None) -> tuple[Any, str]:
        """Return the JSON value of typed arguments, and the ``tags`` of their header."""
        definition = self._definition.method(method).sent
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
            raise ConfigurationError(f"{self.reference.addressable_type}.{method}: invalid argument {error}") from None
        if definition.has_classes and (versions := parameter_versions(self._definition.actor_class, definition)):
            tree = with_versions(tree, given, versions)
        if tree is not None:
            return given, arguments_text(method, tree)
        return given, "null" if definition.has_classes or definition.returns_classes else ""
