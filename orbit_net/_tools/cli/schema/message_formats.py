"""Parses and prints dynamic protobuf messages as JSON or in protobuf's text format."""

from __future__ import annotations

import re
from json import JSONDecodeError
from typing import TYPE_CHECKING, Any, Final, Protocol

from google.protobuf import json_format, text_format  # type: ignore[import-untyped]

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.failure import Failure
from orbit_net._tools.cli.json_documents import Document, JsonDocuments
from orbit_net._tools.cli.readable_json import readable
from orbit_net._tools.cli.schema.any_values import reveal
from orbit_net._tools.cli.schema.schema import nearest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._tools.cli.schema.schema import Schema


_TYPE: Final = re.compile(r'"@type"\s*:\s*"(?:[^"]*/)?([\w.]+)"')
_UNKNOWN_FIELD: Final = re.compile(r'Message type "([\w.]+)" has no field named "([^"]*)"')
_UNKNOWN_TYPE: Final = re.compile(r"descriptor by type_url: (?:\S*/)?(\w+(?:\.\w+)*)")
_FAILED_FIELD: Final = re.compile(r"Failed to parse (\w+) field")


class MessageFormat(Protocol):
    """Reads requests and writes replies."""

    def split(self) -> Any:
        """Return a splitter of text into documents, like :class:`JsonDocuments`."""

    async def read(self, document: Document, kind: Any) -> Any:
        """Parse a document as a message of the class ``kind``. Raises :class:`Failure` with the position."""

    async def write(self, message: Any) -> str:
        """Return the text of a message."""


class JsonFormat:
    """The JSON of protobuf, pretty or on one line."""

    def __init__(
        self, schema: Schema, *, emits_defaults: bool = False, takes_unknown: bool = False, is_pretty: bool = True
    ) -> None:
        self._schema = schema
        self._emits_defaults = emits_defaults
        self._takes_unknown = takes_unknown
        self._indent = 2 if is_pretty else None

    def split(self) -> JsonDocuments:
        """Return a splitter of text into documents."""
        return JsonDocuments()

    async def read(self, document: Document, kind: Any) -> Any:
        """Return the message of a class that a document holds."""
        # Only the parser knows whether "@type" is in an Any. In a Struct or a map it is an ordinary key.
        missing = {}
        for name in dict.fromkeys(_TYPE.findall(document.text)):
            try:
                await self._schema.message_class(name)
            except Failure as failure:
                missing[name] = failure
        message = kind()
        try:
            json_format.Parse(document.text, message, self._takes_unknown, self._schema.pool)
        except json_format.ParseError as error:
            unknown = _UNKNOWN_TYPE.search(str(error))
            raise missing.get(unknown[1] if unknown else "") or self._failure(error, document) from error
        return message

    def _failure(self, error: Exception, document: Document) -> Failure:
        if isinstance(error.__context__, JSONDecodeError):
            return _failure_at(document, error.__context__.pos, f"invalid JSON: {error.__context__.msg}")
        text = str(error)
        unknown, failed = _UNKNOWN_FIELD.search(text), _FAILED_FIELD.findall(text)
        key = unknown[2] if unknown else failed[-1] if failed else ""
        found = re.search(rf'"{re.escape(key)}"\s*:', document.text) if key else None
        if unknown:
            fields = self._schema.pool.FindMessageTypeByName(unknown[1]).fields
            text = f"{unknown[1]} has no field {key!r}{nearest(key, [field.json_name for field in fields])}"
        return _failure_at(document, found.start() if found else 0, text)

    async def write(self, message: Any) -> str:
        """Return the text of a message."""
        await reveal(self._schema, message)
        return readable(lambda is_ascii: self._dump(message, is_ascii=is_ascii))

    def _dump(self, message: Any, *, is_ascii: bool) -> str:
        try:
            text: str = json_format.MessageToJson(
                message,
                indent=self._indent,
                descriptor_pool=self._schema.pool,
                ensure_ascii=is_ascii,
                always_print_fields_with_no_presence=self._emits_defaults,
            )
        # For example a time beyond the year 9999, or deep messages within Anys.
        except (json_format.SerializeToJsonError, ValueError, TypeError, RecursionError) as error:
            text = f"cannot print this {message.DESCRIPTOR.full_name} as JSON; try --format text: {error}"
            raise Failure(text) from error
        return text


class _Records:
    """Splits text at the record separator of ASCII, as grpcurl does."""

    def __init__(self) -> None:
        self._text = ""

    def feed(self, text: str, *, is_last: bool = False) -> Iterator[Document]:
        *whole, self._text = (self._text + text).split("\x1e")
        yield from map(Document, [*whole, self._text] if is_last else whole)


class TextFormat:
    """The text format of protobuf; messages are separated by the character 0x1E."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema

    def split(self) -> _Records:
        """Return a splitter of text into messages."""
        return _Records()

    async def read(self, document: Document, kind: Any) -> Any:
        """Return the message of a class that a document holds."""
        message = kind()
        try:
            text_format.Parse(document.text, message, descriptor_pool=self._schema.pool)
        except (text_format.ParseError, RecursionError) as error:
            raise Failure(f"the request is not a valid {kind.DESCRIPTOR.full_name} in text format: {error}") from error
        return message

    async def write(self, message: Any) -> str:
        """Return the text of a message."""
        await reveal(self._schema, message)
        try:
            text: str = text_format.MessageToString(message, descriptor_pool=self._schema.pool)
        except RecursionError:
            raise Failure(f"this {message.DESCRIPTOR.full_name} is nested too deeply to be shown") from None
        return printable(text, "\n").removesuffix("\n")


def _failure_at(document: Document, at: int, text: str) -> Failure:
    line, column = document.place(at)
    return Failure(f"the request, line {line}, column {column}: {text}")
