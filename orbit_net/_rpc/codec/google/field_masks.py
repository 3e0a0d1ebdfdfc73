"""Updates of a message by a field mask. Public as :mod:`orbit_net.protobuf`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._base.log.escape import quoted
from orbit_net._rpc.codec.fields import fields_of
from orbit_net._rpc.codec.google.bridge import convert, to_google
from orbit_net._rpc.codec.google.pools import google

if TYPE_CHECKING:
    from collections.abc import Iterator

_Message = TypeVar("_Message")

_ALL_FIELDS: Final = "*"
_MAX_DEPTH: Final = 100
"""No message is nested deeper, and a path of a million names would take seconds."""


def apply_mask(
    mask: object,
    source: _Message,
    destination: _Message,
    *,
    replace_message_field: bool = False,
    replace_repeated_field: bool = False,
    aip134: bool = False,
) -> None:
    """Copy the fields that a mask names into ``destination``, with google.protobuf's ``FieldMask.MergeMessage``.

    Args:
        mask: A ``FieldMask``, whose paths have the names in the proto. One without paths changes nothing.
        source: The message with the new values.
        destination: The message to change. It shares no object with ``source``, and is unchanged after an error.
        replace_message_field: Replace a message that a path ends at, instead of merging into it.
        replace_repeated_field: Replace a list or map, instead of adding to it.
        aip134: Follow Google's rules for update methods. Each named field is replaced, or cleared if ``source`` lacks
            it or its parent. A missing or empty mask names the fields that are set in ``source``, and ``*`` names all.

    Raises:
        ValueError: ``source`` is None, as in a request without it, or ``mask`` is None without ``aip134``, or a path
            names no field.
        TypeError: ``mask`` is no ``FieldMask``, or the messages are of different protobuf types.
    """
    if mask is None and not aip134:
        raise ValueError("the field mask is missing")
    if source is None:
        raise ValueError("the message with the new values is missing")
    field_mask = google("field_mask_pb2").FieldMask
    paths = [] if mask is None else list(dict.fromkeys(convert(mask, field_mask).paths))
    target: Any = destination
    merged = target if hasattr(target, "DESCRIPTOR") else to_google(target)
    if aip134 and _ALL_FIELDS in paths:
        if len(paths) > 1:
            raise ValueError("the field mask path '*' cannot be combined with other paths")
        paths = [field.name for field in merged.DESCRIPTOR.fields]
    for path in paths:
        if aip134 and path.count(".") > _MAX_DEPTH:
            raise ValueError(f"the field mask path {quoted(path)} is nested more than {_MAX_DEPTH} deep")
        # The C extension reads a name only up to a null character.
        if "\0" in path or not field_mask(paths=[path]).IsValidForDescriptor(merged.DESCRIPTOR):
            raise ValueError(f"the field mask path {quoted(path)} names no field of {merged.DESCRIPTOR.full_name}")
    values = convert(source, type(merged))
    if aip134:
        paths = paths or list(_populated(values, merged))
        for path in paths:
            _replace(path, values, merged)
    else:
        field_mask(paths=paths).MergeMessage(values, merged, replace_message_field, replace_repeated_field)
    if merged is not target:
        result, named = convert(merged, type(target)), {path.partition(".")[0] for path in paths}
        for field in fields_of(type(target)):
            if field.proto_name in named:
                setattr(target, field.name, getattr(result, field.name))


def _populated(source: Any, destination: Any, prefix: str = "") -> Iterator[str]:
    """Yield the paths of the values set in ``source``. A new message or a well-known type is one value."""
    for field, value in source.ListFields():
        if field.is_extension:
            continue
        is_message = hasattr(value, "ListFields") and value.DESCRIPTOR.file.package != "google.protobuf"
        if is_message and destination.HasField(field.name):
            yield from _populated(value, getattr(destination, field.name), f"{prefix}{field.name}.")
        else:
            yield f"{prefix}{field.name}"


def _replace(path: str, source: Any, destination: Any) -> None:
    """Make the field at ``path`` equal to that of ``source``. Reading through an unset message does not set it."""
    *parents, name = path.split(".")
    for parent in parents:
        source, destination = getattr(source, parent), getattr(destination, parent)
    # Clearing a field would set its parents.
    if _is_set(destination, name):
        destination.ClearField(name)
    if _is_set(source, name):
        value = getattr(source, name)
        if hasattr(value, "MergeFrom"):  # a message, a list or a map
            getattr(destination, name).MergeFrom(value)
        else:
            setattr(destination, name, value)


def _is_set(message: Any, name: str) -> bool:
    return any(field.name == name and not field.is_extension for field, _ in message.ListFields())
