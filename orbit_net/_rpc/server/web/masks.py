"""The field masks of REST calls: those in a query, and the update mask that a PATCH implies (AIP-134).

On a PATCH route with ``body: "*"``, the implied mask is relative to the resource in the request. The server finds the
resource as follows:

1. If the URL's path sets something inside exactly one message field, as ``{book.name}`` does, that field is the
   resource.
2. If the path sets nothing inside a message field, the server finds the resource by elimination. It rules out masks,
   the fields that the path sets, and ``allow_missing``, ``etag``, ``request_id`` and ``validate_only``. If just one
   field of the request remains, and it is a message, that field is the resource.
3. In any other case, the mask's paths are relative to the request message.

A derived update mask names a list or a map as a whole, and not entry by entry.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from betterproto2 import encode_varint

from orbit_net._base.log.escape import quoted
from orbit_net._rpc.codec.failures import ParseError
from orbit_net._rpc.codec.functions import DEPTH
from orbit_net._rpc.codec.json.values import read_field_mask

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net._rpc.server.web.schema import ApiSchema, Field

_OPTIONS: Final = ("allow_missing", "etag", "request_id", "validate_only")
"""The standard fields of an update request that are not part of its resource."""


@dataclass(frozen=True, slots=True)
class Update:
    """The update ``mask`` of a request, whose paths name fields of ``message``.

    ``resource`` has the request's field with that message. It is empty if the message is the request itself.
    """

    mask: Field
    message: str
    resource: tuple[Field, ...]


def update_of(schema: ApiSchema, request: str, body: Field | None, bound: Sequence[Field]) -> Update | None:
    """Return the update mask of a PATCH route, if it has one. ``bound`` has the first field of each path variable."""
    fields = schema.fields(request)
    masks = [each for each in fields if each.is_mask and each.name not in ("read_mask", "response_mask")]
    masks = [each for each in masks if each.name == "update_mask"] or masks
    if len(masks) != 1:
        return None
    if body is None:
        others = [each for each in fields if not (each.is_mask or each in bound or each.name in _OPTIONS)]
        candidates = {each for each in bound if each.has_fields} or set(others)
        if len(candidates) != 1 or not (body := candidates.pop()).has_fields:
            return Update(masks[0], request, ())
    return Update(masks[0], body.target, (body,)) if body.has_fields and body.target != "google.api.HttpBody" else None


def implied_paths(schema: ApiSchema, request: str, update: Update, value: Any) -> set[str]:
    """Return the paths of the resource's fields in the JSON of a request without a mask.

    Raises :class:`ParseError` for anything that the JSON reader would skip, because that update would be lost.
    """
    paths, skipped = _read(schema, request, update, value)
    if skipped:
        raise ParseError(skipped[0])
    return paths


def check_masked(schema: ApiSchema, request: str, update: Update, value: Any, mask: Any) -> None:
    """Raise :class:`ParseError` if a request has something that the JSON reader skips, and lacks a masked field.

    The mask would clear that field, and the skipped part may have been meant for it. Either alone is fine: a newer
    client sends fields that we do not know, and a client clears a field by omitting it.
    """
    paths, skipped = _read(schema, request, update, value)
    for masked in _masked_fields(schema, update, mask) if skipped else ():
        if not any(f"{path}.".startswith(f"{masked}.") or masked.startswith(f"{path}.") for path in paths):
            raise ParseError(f"{skipped[0]}, and the update mask would clear {masked}")


def _masked_fields(schema: ApiSchema, update: Update, mask: Any) -> Iterator[str]:
    """Yield the paths of the known fields in the JSON of a mask. A key of a map stands for the map."""
    given = mask.get("paths") if isinstance(mask, dict) else str(mask).split(",")
    for path in map(str, given) if isinstance(given, list) else ():
        if path == "*":
            yield from (
                each.name for each in schema.fields(update.message) if not _is_option(schema, update, each.name)
            )
            continue
        message, names = update.message, []
        for name in path.strip().split("."):
            if (field := schema.field(message, name)) is None:
                break
            names.append(field.name)
            message = field.target
            if not field.has_fields:
                yield ".".join(names)
                break
        else:
            yield ".".join(names)


def _is_option(schema: ApiSchema, update: Update, path: str) -> bool:
    """Return whether a path is that of a request's own option or mask, where the request is also the resource."""
    if update.resource:
        return False
    field = schema.field(update.message, path)
    return path in _OPTIONS or (field is not None and field.is_mask)


def _read(schema: ApiSchema, request: str, update: Update, value: Any) -> tuple[set[str], list[str]]:
    """Return the paths of the resource's fields in the JSON of a request, and what the JSON reader would skip."""
    skipped: list[str] = []
    prefix = "".join(f"{field.name}." for field in update.resource)
    leaves = [
        each.removeprefix(prefix) for each in _leaves(schema, request, value, (), skipped) if each.startswith(prefix)
    ]
    name = request.rpartition(".")[2]
    return {path for path in leaves if not _is_option(schema, update, path)}, [name + each for each in skipped]


def _leaves(schema: ApiSchema, message: str, value: Any, outer: tuple[str, ...], skipped: list[str]) -> Iterator[str]:
    if not isinstance(value, dict) or len(outer) > DEPTH:
        return  # the JSON reader reports it
    for name, inner in value.items():
        if (field := schema.field(message, name)) is None:
            skipped.append(f"{_below(outer)}: unknown field {quoted(name)}")
        elif field.has_fields and inner:
            yield from _leaves(schema, field.target, inner, (*outer, field.name), skipped)
        elif field.type == "enum" and (unknown := _unknown_name(schema, field, inner)) is not None:
            skipped.append(
                f"{_below((*outer, field.name))}: {quoted(unknown)} is not a value of the enum {field.target}"
            )
        else:
            yield ".".join((*outer, field.name))


def _below(names: tuple[str, ...]) -> str:
    return "".join(f".{name}" for name in names)


def _unknown_name(schema: ApiSchema, field: Field, value: Any) -> str | None:
    values = value.values() if isinstance(value, dict) else value if isinstance(value, list) else [value]
    return next(
        (each for each in values if isinstance(each, str) and not schema.has_enum_value(field.target, each)), None
    )


def masks_in(schema: ApiSchema, message: str, query: dict[str, Any]) -> Iterator[tuple[Field, ...]]:
    """Yield the fields that lead to each mask in a parsed query."""
    for name, value in query.items():
        field = schema.field(message, name)
        assert field is not None
        if field.is_mask:
            yield (field,)
        elif field.has_fields:
            yield from ((field, *inner) for inner in masks_in(schema, field.target, value))


def read_paths(schema: ApiSchema, message: str, text: str) -> Iterator[str]:
    """Yield the paths of a mask of proto or JSON names. ``message`` is the one that it describes, or ""."""
    for path in filter(None, map(str.strip, text.split(","))):
        if fields := schema.resolve(message, path):
            yield ".".join(field.name for field in fields)
        else:
            names, quote, key = path.partition("`")  # AIP-161 quotes the keys of maps
            parts = (name if "_" in name else "".join(read_field_mask(name)) for name in names.split("."))
            yield ".".join(parts) + quote + key


def serialized(fields: Sequence[Field], paths: Iterable[str]) -> bytes:
    """Return a message in the binary format that has only a mask, in the nested field ``fields``."""
    data = b"".join(_delimited(1, path.encode()) for path in paths)
    for field in reversed(fields):
        data = _delimited(field.number, data)
    return data


def _delimited(number: int, data: bytes) -> bytes:
    return encode_varint(number << 3 | 2) + encode_varint(len(data)) + data
