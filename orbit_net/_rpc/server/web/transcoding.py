"""Builds a REST call's request message from its path, query and body, and selects its response body."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import parse_qsl, unquote

from orbit_net._rpc.codec.failures import ParseError
from orbit_net._rpc.server.web.json_codec import dump_json
from orbit_net._rpc.server.web.schema import special

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.server.web.bindings import Binding
    from orbit_net._rpc.server.web.json_codec import JsonCodec
    from orbit_net._rpc.server.web.schema import ApiSchema, Field

_ESCAPED_SLASH: Final = re.compile(r"%(?=2[Ff])")
_BOOLEANS: Final = {"true": True, "false": False}


class RestCodec:
    """The codec of one REST call. It decodes in the handler's task, so interceptors run before any error is reported.

    Args:
        json: The server's JSON codec.
        schema: Has the messages of the method.
        binding: The route.
        captured: The raw text of each path variable, with its leading slash.
        query: The raw query.
    """

    __content_subtype__ = "json"

    def __init__(
        self, json: JsonCodec, schema: ApiSchema, binding: Binding, captured: Sequence[str], query: bytes
    ) -> None:
        self._json = json
        self._schema = schema
        self._binding = binding
        self._captured = captured
        self._query = query

    def encode(self, message: Any, message_type: Any) -> bytes:
        """Return the JSON of ``message``, or of the route's ``response_body``."""
        value, field = self._json.to_value(message, message_type), self._binding.response_body
        if field is not None:
            value = value[field.json_name] if field.json_name in value else self._default(field)
        return dump_json(value).encode()

    def _default(self, field: Field) -> Any:
        if field.repeated:
            return {} if field.is_map else []
        if field.type == "message":
            return {} if field.has_fields else None
        if field.type == "enum":
            return next(iter(self._schema.enums.get(field.target, ())), 0)
        return {"string": "", "bytes": "", "bool": False}.get(field.type, "0" if field.type.endswith("64") else 0)

    def decode(self, data: bytes, message_type: Any) -> Any:
        """Return the request message with the body ``data``. Raises as :meth:`JsonCodec.decode` does."""
        body = self._binding.body
        return self._json.decode(data or (b"{}" if body is None else b"null"), message_type, self._complete)

    def _complete(self, body: Any) -> Any:
        """Return the JSON value of the whole request. The path overrides the body and the query."""
        binding = self._binding
        message = body if binding.body is None else {} if body is None else {binding.body.json_name: body}
        if self._query and (binding.body is not None or not binding.has_body):
            self._add_query(message)
        for variable, raw in zip(binding.variables, self._captured, strict=True):
            # A variable of several segments keeps its escaped slashes, which would otherwise look like separators.
            text = raw[1:] if variable.segments == ("*",) else _ESCAPED_SLASH.sub("%25", raw[1:])
            _assign(message, variable.fields, self._value(variable.fields[-1], unquote(text, "latin-1")))
        return message

    def _add_query(self, message: dict[str, Any]) -> None:
        binding = self._binding
        values: dict[tuple[Field, ...], list[Any]] = {}
        for name, text in parse_qsl(self._query.decode("latin-1"), keep_blank_values=True, encoding="latin-1"):
            fields = self._schema.resolve(binding.method.request, name)
            # Unknown parameters are ignored, as unknown fields are.
            if fields is None or fields[0] == binding.body:
                continue
            if not fields[-1].is_text:
                raise ParseError(f"the query parameter {name[:80]} names a message or a map, which a URL cannot hold")
            given = values.setdefault(fields, [])
            if given and not fields[-1].repeated:
                raise ParseError(f"the query parameter {name[:80]} is given twice, and its field is not repeated")
            given.append(self._value(fields[-1], text))
        for fields, given in values.items():
            _assign(message, fields, given if fields[-1].repeated else given[0])

    def _value(self, field: Field, octets: str) -> Any:
        """Return the JSON value of a field in a URL. Each character of ``octets`` stands for one byte."""
        try:
            text = octets.encode("latin-1").decode()
        except UnicodeDecodeError:
            raise ParseError(f"the value of {field.name} in the URL is not UTF-8") from None
        if field.type == "bool" or special(field.target) == "BoolValue":
            return _BOOLEANS.get(text, text)
        if field.type == "enum" and text not in self._schema.enums.get(field.target, ()):
            # In a body an unknown name is ignored. Here that would silently drop a filter or address another resource.
            if not re.fullmatch(r"-?[0-9]{1,10}", text):
                raise ParseError(f"{field.name}: {text!r:.80} is not a value of the enum {field.target}")
            return int(text)
        return text


def _assign(message: Any, fields: Sequence[Field], value: Any) -> None:
    """Set a nested field in a JSON value, which may already have it under either of its names."""
    for depth, field in enumerate(fields, 1):
        if not isinstance(message, dict):
            raise ParseError(f"expected a JSON object for the message that has the field {field.name}")
        present = message.pop(field.name, None)
        present = message.get(field.json_name, present)
        inner = value if depth == len(fields) else {} if present is None else present
        message[field.json_name] = inner
        message = inner
