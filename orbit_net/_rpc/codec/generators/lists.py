"""Builds long lists of messages without a constructor call for each, as the decoders do."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from orbit_net._rpc.codec.classes.oneofs import assignment
from orbit_net._rpc.codec.fields import fields_of
from orbit_net._rpc.codec.generators.compilation import compile_function, variant_of
from orbit_net._rpc.codec.generators.decoder import default_of
from orbit_net._rpc.codec.source import Source

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

Message = TypeVar("Message")


def new_messages(cls: type[Message], **columns: Iterable[Any]) -> list[Message]:
    """Return a message for each position in the ``columns``, which have the values of the fields with their names.

    The shortest column determines the length. ``cls`` must be a generated class without oneofs.
    """
    messages: list[Message] = variant_of(cls, _make_builder, tuple(columns))(*columns.values())
    return messages


def _make_builder(cls: Any, names: tuple[str, ...]) -> Callable[..., Any]:
    source = Source()
    given = {name: f"value_{number}" for number, name in enumerate(names)}
    assert given.keys() <= {field.name for field in fields_of(cls)}
    with source.block("def build(*columns):"):
        source.line("messages = []")
        with source.block(f"for {', '.join(given.values())}, in zip(*columns):"):
            source.line(f"message = new({source.constant('Message', cls)})")
            for field in fields_of(cls):
                source.line(assignment(source, cls, field.name, given.get(field.name) or default_of(source, field)))
            source.lines(assignment(source, cls, "_unknown_fields", "b''"), "messages.append(message)")
        source.line("return messages")
    return compile_function(cls, source, "build")
