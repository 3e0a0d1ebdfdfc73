"""Describes unary methods and their REST routes as an OpenAPI 3.1 document."""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.codec.fields import RANGES
from orbit_net._rpc.server.web.bindings import WILDCARDS
from orbit_net._rpc.server.web.protocols import HTTP_STATUS, connect_error
from orbit_net._rpc.server.web.schema import WELL_KNOWN, special

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net._rpc.server.web.bindings import Binding
    from orbit_net._rpc.server.web.schema import ApiSchema, Field, Method

    Json = dict[str, Any]

GENERATOR: Final = ("x-generator", "orbit-net")
"""The member that marks a document as generated."""

_QUERY_DEPTH: Final = 3
"""Levels of nested fields that are listed as query parameters. The server accepts deeper ones too."""
_OPERATIONS: Final = ("get", "put", "post", "delete", "options", "head", "patch", "trace")
_VERSION: Final = re.compile(r"\.(v\d\w*)\.")
_SCALARS: Final[dict[str, Json]] = {
    "string": {"type": "string"},
    "bytes": {"type": "string", "format": "byte", "contentEncoding": "base64"},
    "bool": {"type": "boolean"},
    "float": {"type": "number", "format": "float"},
    "double": {"type": "number", "format": "double"},
    **{
        name: {"type": "string", "format": "int64" if low else "uint64", "pattern": f"^{'-?' if low else ''}[0-9]+$"}
        if name.endswith("64")
        else {"type": "integer", "format": "int32" if low else "int64", "minimum": low, "maximum": high}
        for name, (low, high) in RANGES.items()
    },
}
_SPECIAL: Final[dict[str, Json]] = {
    "Any": {"type": "object", "properties": {"@type": {"type": "string"}}, "additionalProperties": True},
    "Duration": {"type": "string", "pattern": r"^-?[0-9]+(\.[0-9]{1,9})?s$"},
    "FieldMask": {"type": "string", "format": "field-mask"},
    "ListValue": {"type": "array", "items": {}},
    "Struct": {"type": "object", "additionalProperties": True},
    "Timestamp": {"type": "string", "format": "date-time"},
    "Value": {},
}
_UNSUPPORTED: Final = {"description": "An unknown encoding", "content": {"text/plain": {"schema": _SCALARS["string"]}}}
_ERROR_NAME: Final = "connect.Error"
_ERROR: Final[Json] = {
    "type": "object",
    "required": ["code"],
    "properties": {
        "code": {"type": "string", "enum": [connect_error(status, None)["code"] for status in HTTP_STATUS]},
        "message": {"type": "string"},
        "details": {
            "type": "array",
            "items": {"type": "object", "properties": {"type": _SCALARS["string"], "value": _SCALARS["string"]}},
        },
    },
}


def document(schema: ApiSchema, methods: Sequence[Method], bindings: Iterable[Binding]) -> Json:
    """Return the document of the unary ``methods``: their Connect routes, and those among ``bindings``."""
    unary = [method for method in methods if not (method.client_streaming or method.server_streaming)]
    services = list(dict.fromkeys(map(_service, unary)))
    writer = _Writer(schema)
    for binding in bindings:
        if not binding.method.server_streaming:
            writer.add_rest(binding)
    for method in unary:
        writer.add_connect(method)
    title = ", ".join(name for name in services if not name.startswith("grpc.")) or "API"
    version = _VERSION.search(title)
    return {
        "openapi": "3.1.0",
        GENERATOR[0]: GENERATOR[1],
        "info": {"title": title, "version": version[1] if version else "1"},
        "tags": [{"name": name, **writer.described(name)} for name in services],
        "paths": writer.paths,
        "components": {"schemas": writer.components()},
    }


class _Writer:
    def __init__(self, schema: ApiSchema) -> None:
        self.paths: dict[str, Json] = {}
        self._schema = schema
        self._referenced: set[str] = set()
        self._operations: Counter[str] = Counter()
        self._names: dict[tuple[str, ...], dict[int, str]] = {}

    def described(self, name: str) -> Json:
        comment = self._schema.comments.get(name)
        return {"description": comment} if comment else {}

    # --- operations ---

    def add_connect(self, method: Method) -> None:
        request, reply = self._type(method.request), self._type(method.reply)
        self.paths[method.path] = {"post": self._operation(method, [], request, reply)}
        if method.is_safe:
            parameters = [
                {"name": "encoding", "in": "query", "required": True, "schema": {"type": "string", "enum": ["json"]}},
                {"name": "message", "in": "query", "required": True, **_content(request)},
            ]
            self.paths[method.path]["get"] = self._operation(method, parameters, None, reply)
        for operation in self.paths[method.path].values():
            operation["responses"]["415"] = _UNSUPPORTED

    def add_rest(self, binding: Binding) -> None:
        method, name = binding.method, "post" if binding.http_method == "*" else binding.http_method.lower()
        if name not in _OPERATIONS:
            return
        # Paths that differ only in the names of their parameters must be one path.
        shape = (*("*" if each in WILDCARDS else each for each in binding.segments), binding.verb)
        names = self._names.setdefault(shape, _parameter_names(binding))
        segments = (f"{{{names[index]}}}" if index in names else each for index, each in enumerate(binding.segments))
        parameters = [self._path_parameter(binding, index, each) for index, each in names.items()]
        if binding.body is not None or not binding.has_body:
            bound = {(binding.body,), *(variable.fields for variable in binding.variables)}
            parameters += self._query_parameters(method.request, (), bound)
        body = None
        if binding.has_body:
            body = self._type(method.request) if binding.body is None else self._field(binding.body)
        reply = self._type(method.reply) if binding.response_body is None else self._field(binding.response_body)
        operations = self.paths.setdefault(f"/{'/'.join(segments)}{binding.verb}", {})
        operations.setdefault(name, self._operation(method, parameters, body, reply))

    def _operation(self, method: Method, parameters: list[Json], body: Json | None, reply: Json) -> Json:
        self._operations[method.name] += 1
        count, comment = self._operations[method.name], self._schema.comments.get(method.name)
        return {
            "operationId": method.name if count == 1 else f"{method.name}.{count}",
            "tags": [_service(method)],
            "summary": method.path.rpartition("/")[2],
            **({"description": comment} if comment else {}),
            **({"deprecated": True} if method.options.deprecated else {}),
            **({"parameters": parameters} if parameters else {}),
            **({} if body is None else {"requestBody": {"required": True, **_content(body)}}),
            "responses": {
                "200": {"description": "OK", **_content(reply)},
                "default": {"description": "An error", **_content(_reference(_ERROR_NAME))},
            },
        }

    def _path_parameter(self, binding: Binding, index: int, name: str) -> Json:
        parameter: Json = {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for variable in binding.variables:
            if variable.start <= index < variable.start + len(variable.segments):
                *outer, field = variable.fields
                if len(variable.segments) == 1:
                    owner = outer[-1].target if outer else binding.method.request
                    parameter |= {"schema": self._field(field), **self.described(f"{owner}.{field.name}")}
                else:
                    parameter["description"] = (
                        f"A part of `{_dotted(variable.fields)}`: `{'/'.join(variable.segments)}`."
                    )
        if binding.segments[index] == "**":
            parameter["description"] = f"{parameter.get('description', '')} It may have several segments.".lstrip()
        return parameter

    def _query_parameters(self, message: str, outer: tuple[Field, ...], bound: set[Any]) -> Iterator[Json]:
        for field in () if special(message) else self._schema.fields(message):
            fields = (*outer, field)
            if fields in bound:
                continue
            if field.is_text:
                comment = self.described(f"{message}.{field.name}")
                yield {"name": _dotted(fields), "in": "query", **comment, "schema": self._field(field)}
            elif field.has_fields and len(fields) < _QUERY_DEPTH:
                yield from self._query_parameters(field.target, fields, bound)

    # --- schemas ---

    def components(self) -> Json:
        """Return the schemas of the messages and enums that the operations refer to, directly or indirectly."""
        found = {_ERROR_NAME: _ERROR}
        while missing := self._referenced - found.keys():
            for name in missing:
                values = self._schema.enums.get(name)
                own = self._message(name) if values is None else {"type": "string", "enum": values}
                found[name] = {**self.described(name), **own}
        return dict(sorted(found.items()))

    def _message(self, name: str) -> Json:
        fields, properties = self._schema.fields(name), {}
        for field in fields:
            notes = [self._schema.comments.get(f"{name}.{field.name}", "")]
            if field.oneof:
                members = ", ".join(f"`{each.json_name}`" for each in fields if each.oneof == field.oneof)
                notes.append(f"At most one of {members} may be set.")
            properties[field.json_name] = {
                **self._field(field),
                **({"description": "\n\n".join(filter(None, notes))} if any(notes) else {}),
                **({"deprecated": True} if field.deprecated else {}),
            }
        required = [field.json_name for field in fields if field.required]
        return {"type": "object", "properties": properties, **({"required": required} if required else {})}

    def _field(self, field: Field) -> Json:
        value = self._type(field.target) if field.target else _SCALARS[field.type]
        if field.is_map:
            return {"type": "object", "additionalProperties": value}
        return {"type": "array", "items": value} if field.repeated else value

    def _type(self, name: str) -> Json:
        if short := special(name):
            return _SPECIAL[short] if short in _SPECIAL else _SCALARS[short.removesuffix("Value").lower()]
        if name == f"{WELL_KNOWN}NullValue":
            return {"type": "null"}
        if name not in self._schema:
            return {}
        self._referenced.add(name)
        return _reference(name)


def _parameter_names(binding: Binding) -> dict[int, str]:
    """Name each wildcard of a path, by its index: after its field, or else after the literal before it."""
    whole = {each.start: _dotted(each.fields) for each in binding.variables if len(each.segments) == 1}
    names: dict[int, str] = {}
    for index, segment in enumerate(binding.segments):
        if segment in WILDCARDS:
            before = binding.segments[index - 1] if index else ""
            name = whole.get(index) or f"{before if before.isidentifier() else 'segment'}Id"
            names[index] = f"{name}{index}" if name in names.values() else name
    return names


def _service(method: Method) -> str:
    return method.path[1:].rpartition("/")[0]


def _dotted(fields: Iterable[Field]) -> str:
    return ".".join(field.json_name for field in fields)


def _reference(name: str) -> Json:
    return {"$ref": f"#/components/schemas/{name}"}


def _content(schema: Json) -> Json:
    return {"content": {"application/json": {"schema": schema}}}
