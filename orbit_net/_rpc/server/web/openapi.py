"""Describes the Connect and REST routes of methods as an OpenAPI 3.1 document.

``gen --check`` checks the file of ``gen --openapi`` along with the generated code. The served document differs from the
file in these ways:

- It has the protos' comments only for code that ``orbit-net gen`` generated in its native style.
- Its field names follow the setting ``json_proto_names``. Those in the file do not.
- If the server is an ASGI application that is mounted under a prefix, the document's ``servers`` entry has that prefix.
  A ``servers`` entry in ``openapi_patch`` takes precedence.
- It includes the services that ``internal_services`` names. The file never has internal services.

The protos are mapped as follows:

- A method's main route: an operation whose ID is the method's full name.
- Each further route: an operation whose ID adds a suffix, such as ``.connect`` or ``.get_v1_books``.
- ``google.api.field_behavior``: ``required``, ``readOnly`` and ``writeOnly``. The server does not enforce them.
- A stream: ``x-streaming``, and the schema of its messages in ``x-message``.
- A map in a query: the style ``deepObject``. openapi-python-client ignores that style, so give it keys such as
  ``labels[env]``.

By default, the document's title lists the services.
"""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from orbit_net._rpc.codec.fields import RANGES
from orbit_net._rpc.server.web.bindings import WILDCARDS
from orbit_net._rpc.server.web.http_body import is_download, is_upload
from orbit_net._rpc.server.web.protocols import HTTP_STATUS, connect_error
from orbit_net._rpc.server.web.schema import WELL_KNOWN, special

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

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
_RAW: Final = {"content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}}
_EVENTS: Final = "Server-sent events, each with one message. The last has the type `end`, and the error if any."
_ENVELOPES: Final = "A stream of messages in the envelopes of the Connect protocol."
_STREAMING: Final = {(False, True): "server", (True, False): "client", (True, True): "bidirectional"}
_PARTIAL: Final = "-patch"
"""The suffix of a schema that is a message without its required fields."""
_ERROR_NAME: Final = "connect.Error"
_ERROR: Final[Json] = {
    "type": "object",
    "required": ["code"],
    "properties": {
        "code": {"type": "string", "enum": [connect_error(status, None)["code"] for status in HTTP_STATUS]},
        "message": {"type": "string"},
        "details": {
            "type": "array",
            "items": {
                "type": "object",
                "properties": {"type": _SCALARS["string"], "value": _SCALARS["string"], "debug": {}},
            },
        },
    },
}


def document(
    schema: ApiSchema,
    methods: Sequence[Method],
    bindings: Sequence[Binding],
    patch: Mapping[str, Any],
    *,
    proto_names: bool = False,
) -> Json:
    """Return the document, with one operation for each route.

    Args:
        schema: Has the messages and the comments.
        methods: Each has a Connect route.
        bindings: Their REST routes.
        patch: A JSON merge patch for the result.
        proto_names: Whether replies have the field names of the protos.
    """
    methods = [method for method in methods if not method.name.startswith("grpc.reflection.")]
    services = list(dict.fromkeys(map(_service, methods)))
    writer, routed = _Writer(schema, proto_names=proto_names), {binding.method.path for binding in bindings}
    # A route for any HTTP method is listed under one that the others leave free.
    for name, binding in sorted(_operation_ids(bindings), key=lambda each: each[1].http_method == "*"):
        writer.add_rest(binding, name)
    for method in methods:
        writer.add_connect(method, f"{method.name}.connect" if method.path in routed else method.name)
    title = ", ".join(name for name in services if not name.startswith("grpc.")) or "API"
    version = _VERSION.search(title)
    written: Json = {
        "openapi": "3.1.0",
        GENERATOR[0]: GENERATOR[1],
        "info": {"title": title, "version": version[1] if version else "1"},
        "tags": [{"name": name, **writer.described(name)} for name in services],
        "paths": writer.paths,
        "components": {"schemas": writer.components()},
    }
    # Only the interceptors know which credentials they need. By default tools offer the usual kind, as optional.
    if not (isinstance(components := patch.get("components"), dict) and "securitySchemes" in components):
        written["components"]["securitySchemes"] = {"bearer": {"type": "http", "scheme": "bearer"}}
        written["security"] = [{}, {"bearer": []}]
    elif isinstance(schemes := components["securitySchemes"], dict):
        written["security"] = [{name: []} for name, scheme in schemes.items() if scheme]
    return _patched(written, patch)


def _patched(target: Any, patch: Mapping[str, Any]) -> Json:
    """Return a copy of ``target`` with a JSON merge patch applied (RFC 7396)."""
    result = dict(target) if isinstance(target, dict) else {}
    for name, value in patch.items():
        if value is None:
            result.pop(name, None)
        else:
            result[name] = _patched(result.get(name), value) if isinstance(value, dict) else value
    return result


def _operation_ids(bindings: Sequence[Binding]) -> Iterator[tuple[str, Binding]]:
    """Name each route after its method, and an additional one also after its path. Their order has no effect."""
    named = []
    for binding in bindings:
        route = f"{binding.http_method.lower()}/{'/'.join(binding.segments)}{binding.verb}"
        words = "_".join(re.findall(r"[A-Za-z0-9]+", route.replace("**", "all").replace("*", "any")))
        named.append((binding.method.name if binding.is_main else f"{binding.method.name}.{words}", route, binding))
    counts = Counter(name for name, _, _ in named)
    for name, route, binding in named:
        yield name if counts[name] == 1 else f"{name}_{crc32(route.encode()):08x}", binding


class _Writer:
    def __init__(self, schema: ApiSchema, *, proto_names: bool) -> None:
        self.paths: dict[str, Json] = {}
        self._schema = schema
        self._proto_names = proto_names
        self._referenced: set[str] = set()
        self._names: dict[tuple[str, ...], dict[int, str]] = {}

    def _dotted(self, *fields: Field) -> str:
        return ".".join(field.name if self._proto_names else field.json_name for field in fields)

    def described(self, name: str) -> Json:
        comment = self._schema.comments.get(name)
        return {"description": comment} if comment else {}

    # --- operations ---

    def add_connect(self, method: Method, name: str) -> None:
        request, reply = self._type(method.request), self._type(method.reply)
        body, response = _content(request), _response(method, reply)
        if method.client_streaming:
            body, response = (_stream("application/connect+json", _ENVELOPES, each) for each in (request, reply))
        parameters: list[Json] = []
        if method.server_streaming and not method.client_streaming:
            events = {"type": "string", "enum": ["text/event-stream"], "default": "text/event-stream"}
            parameters = [{"name": "accept", "in": "header", "required": True, "schema": events}]
        operations = self.paths.setdefault(method.path, {})
        operations.setdefault("post", self._operation(method, name, parameters, body, response))
        if method.is_safe and not method.client_streaming:
            parameters = [
                *parameters,
                {"name": "encoding", "in": "query", "required": True, "schema": {"type": "string", "enum": ["json"]}},
                {"name": "message", "in": "query", "required": True, **_content(request)},
            ]
            operations["get"] = self._operation(method, f"{method.name}.connect_get", parameters, None, response)
        for verb in operations.keys() & {"get", "post"}:
            operations[verb]["responses"]["415"] = _UNSUPPORTED

    def add_rest(self, binding: Binding, name: str) -> None:
        method, field = binding.method, binding.response_body
        operations, verb, names = self._place(binding)
        parameters = [self._path_parameter(binding, index, each) for index, each in names.items()]
        if binding.takes_query:
            parameters += self._query_parameters(binding, method.request, ())
        if is_download(binding):
            response: Json = {"description": "The content, with the content type that the method sets.", **_RAW}
        else:
            response = _response(method, self._type(method.reply) if field is None else self._field(field))
        body = self._body(binding) if binding.has_body else None
        operations[verb] = self._operation(method, name, parameters, body, response)

    def _place(self, binding: Binding) -> tuple[Json, str, dict[int, str]]:
        """Return the object and the unused key for a route's operation, and the names of its path parameters."""
        # Paths that differ only in the names of their parameters must be one path.
        shape = (*("*" if each in WILDCARDS else each for each in binding.segments), binding.verb)
        names = self._names.setdefault(shape, self._parameter_names(binding))
        verbs = ["post", "put", "patch", "delete"] if binding.http_method == "*" else [binding.http_method.lower()]
        while True:
            segments = (f"{{{names[at]}}}" if at in names else each for at, each in enumerate(binding.segments))
            operations = self.paths.setdefault(f"/{'/'.join(segments)}{binding.verb}", {})
            verb = next((each for each in verbs if each not in operations), binding.http_method.lower())
            if verb not in _OPERATIONS:
                operations, verb = operations.setdefault("x-additionalOperations", {}), binding.http_method
            if verb not in operations:
                return operations, verb, names
            # The routes differ only in * and **, which OpenAPI cannot express.
            names = {at: f"{name}_" for at, name in names.items()}

    def _parameter_names(self, binding: Binding) -> dict[int, str]:
        """Name each wildcard of a path, by its index: after its field, or else after the literal before it."""
        whole = {each.start: self._dotted(*each.fields) for each in binding.variables if len(each.segments) == 1}
        names: dict[int, str] = {}
        for index, segment in enumerate(binding.segments):
            if segment in WILDCARDS:
                before = binding.segments[index - 1] if index else ""
                # Client generators do not recognize a placeholder with a dot.
                name = whole.get(index, "").replace(".", "_") or f"{before if before.isidentifier() else 'segment'}Id"
                names[index] = f"{name}{index}" if name in names.values() else name
        return names

    def _body(self, binding: Binding) -> Json:
        request, partial = binding.method.request, binding.http_method == "PATCH"
        if is_upload(binding):
            return {"description": "The content, with any content type.", **_RAW}
        if binding.body is not None:
            return _content(self._field(binding.body, partial=partial))
        if bound := [each.fields[0] for each in binding.variables if len(each.fields) == 1]:
            return _content(self._message(request, partial=partial, without=bound))
        return _content(self._type(request, partial=partial))

    def _operation(self, method: Method, name: str, parameters: list[Json], body: Json | None, response: Json) -> Json:
        streaming = _STREAMING.get((method.client_streaming, method.server_streaming))
        return {
            "operationId": name,
            "tags": [_service(method)],
            "summary": method.path.rpartition("/")[2],
            **self.described(method.name),
            **({"deprecated": True} if method.options.deprecated else {}),
            **({"x-streaming": streaming} if streaming else {}),
            **({"parameters": parameters} if parameters else {}),
            **({} if body is None else {"requestBody": {"required": True, **body}}),
            "responses": {"200": response, "default": {"description": "An error", **_content(_reference(_ERROR_NAME))}},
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
                        f"A part of `{self._dotted(*variable.fields)}`: `{'/'.join(variable.segments)}`."
                    )
        if binding.segments[index] == "**":
            parameter["description"] = f"{parameter.get('description', '')} It may have several segments.".lstrip()
            parameter["x-segments"] = True
        return parameter

    def _query_parameters(self, binding: Binding, message: str, outer: tuple[Field, ...]) -> Iterator[Json]:
        bound = {(binding.body,), *(variable.fields for variable in binding.variables)}
        for field in () if special(message) else self._schema.fields(message):
            fields = (*outer, field)
            if fields in bound or "OUTPUT_ONLY" in field.behaviors:
                continue
            if field.is_text or (field.is_map and field.type != "message"):
                implied = binding.update is not None and fields == (binding.update.mask,)
                yield {
                    "name": self._dotted(*fields),
                    "in": "query",
                    **self.described(f"{message}.{field.name}"),
                    **({"required": True} if all(map(_is_required, fields)) and not implied else {}),
                    **({"deprecated": True} if field.deprecated else {}),
                    **({"style": "deepObject", "explode": True} if field.is_map else {}),
                    "schema": self._field(field),
                }
            elif field.has_fields and len(fields) < _QUERY_DEPTH:
                yield from self._query_parameters(binding, field.target, fields)

    # --- schemas ---

    def components(self) -> Json:
        """Return the schemas of the messages and enums that the operations refer to, directly or indirectly."""
        found = {_ERROR_NAME: _ERROR}
        while missing := self._referenced - found.keys():
            for key in missing:
                name = key.removesuffix(_PARTIAL)
                values = self._schema.enums.get(name)
                own = self._message(name, partial=name != key) if values is None else {"type": "string", "enum": values}
                found[key] = {**self.described(name), **own}
        return dict(sorted(found.items()))

    def _message(self, name: str, *, partial: bool, without: Sequence[Field] = ()) -> Json:
        fields, properties = [each for each in self._schema.fields(name) if each not in without], {}
        for field in fields:
            notes = [self._schema.comments.get(f"{name}.{field.name}", "")]
            if field.oneof:
                members = ", ".join(f"`{self._dotted(each)}`" for each in fields if each.oneof == field.oneof)
                notes.append(f"At most one of {members} may be set.")
            details = {
                "description": "\n\n".join(filter(None, notes)),
                "deprecated": field.deprecated,
                "readOnly": "OUTPUT_ONLY" in field.behaviors,
                "writeOnly": "INPUT_ONLY" in field.behaviors,
                "x-field-behavior": [each for each in field.behaviors if not (partial and each == "REQUIRED")],
                "x-oneof": field.oneof,
            }
            given = {key: value for key, value in details.items() if value}
            properties[self._dotted(field)] = self._field(field, partial=partial) | given
        # Requests and replies share the schema, and a generated client rejects a reply without a required field.
        required = [
            self._dotted(field)
            for field in fields
            if field.required or (_is_required(field) and not partial and "INPUT_ONLY" not in field.behaviors)
        ]
        return {"type": "object", "properties": properties, **({"required": required} if required else {})}

    def _has_required(self, message: str, seen: set[str]) -> bool:
        seen.add(message)
        return any(
            _is_required(each)
            or (each.has_fields and each.target not in seen and self._has_required(each.target, seen))
            for each in self._schema.fields(message)
        )

    def _field(self, field: Field, *, partial: bool = False) -> Json:
        value = self._type(field.target, partial=partial and field.has_fields) if field.target else _SCALARS[field.type]
        if field.is_map:
            return {"type": "object", "additionalProperties": value}
        return {"type": "array", "items": value} if field.repeated else value

    def _type(self, name: str, *, partial: bool = False) -> Json:
        if short := special(name):
            return _SPECIAL[short] if short in _SPECIAL else _SCALARS[short.removesuffix("Value").lower()]
        if name == f"{WELL_KNOWN}NullValue":
            return {"type": "null"}
        if name not in self._schema:
            return {}
        if partial and self._has_required(name, set()):
            name += _PARTIAL
        self._referenced.add(name)
        return _reference(name)


def _is_required(field: Field) -> bool:
    return field.required or ("REQUIRED" in field.behaviors and not field.oneof)


def _service(method: Method) -> str:
    return method.path[1:].rpartition("/")[0]


def _reference(name: str) -> Json:
    return {"$ref": f"#/components/schemas/{name}"}


def _content(schema: Json) -> Json:
    return {"content": {"application/json": {"schema": schema}}}


def _response(method: Method, schema: Json) -> Json:
    if method.server_streaming:
        return _stream("text/event-stream", _EVENTS, schema)
    return {"description": "OK", **_content(schema)}


def _stream(content_type: str, description: str, schema: Json) -> Json:
    # OpenAPI 3.1 has no schema for the items of a stream.
    return {"description": description, "content": {content_type: {"schema": _SCALARS["string"], "x-message": schema}}}
