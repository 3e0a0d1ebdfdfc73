"""Parses and prints dynamic protobuf messages as JSON or in protobuf's text format."""

from __future__ import annotations

import re
from dataclasses import dataclass
from json import JSONDecodeError
from typing import TYPE_CHECKING, Any, Final, Protocol

from google.protobuf import text_format  # type: ignore[import-untyped]
from google.protobuf.descriptor import FieldDescriptor  # type: ignore[import-untyped]
from google.protobuf.descriptor_pb2 import FileDescriptorProto  # type: ignore[import-untyped]
from google.protobuf.message import DecodeError  # type: ignore[import-untyped]

from orbit_net._base.log.escape import printable
from orbit_net._rpc.codec.foreign import google_json_format
from orbit_net._tools.cli.encoding import readable
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.schema.schema import nearest
from orbit_net.errors import RpcError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._tools.cli.schema.schema import Schema


json_format: Final = google_json_format()

_TYPE: Final = re.compile(r'"@type"\s*:\s*"(?:[^"]*/)?([\w.]+)"')
_UNKNOWN_FIELD: Final = re.compile(r'Message type "([\w.]+)" has no field named "([^"]*)"')
_UNKNOWN_TYPE: Final = re.compile(r"descriptor by type_url: (?:\S*/)?(\w+(?:\.\w+)*)")
_FAILED_FIELD: Final = re.compile(r"Failed to parse (\w+) field")
_BLANK: Final = re.compile(r"[ \t\r\n]*")
_MARK: Final = re.compile(r'["\[\]{}]')
_IN_TEXT: Final = re.compile(r'["\\]')
_WORD: Final = re.compile(r'[^ \t\r\n"\[\]{}]*')
_UNKNOWN: Final = "orbit_net.cli.Unknown"
_MAX_DEPTH: Final = 100


class MessageFormat(Protocol):
    """Reads requests and writes replies."""

    def split(self) -> Any:
        """Return a splitter of text into documents, like :class:`JsonDocuments`."""

    async def read(self, document: Document, kind: Any) -> Any:
        """Parse a document as a message of the class ``kind``. Raises :class:`CommandError` with the position."""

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
            except CommandError as failure:
                missing[name] = failure
        message = kind()
        try:
            json_format.Parse(document.text, message, self._takes_unknown, self._schema.pool)
        except json_format.ParseError as error:
            unknown = _UNKNOWN_TYPE.search(str(error))
            raise missing.get(unknown[1] if unknown else "") or self._failure(error, document) from error
        return message

    def _failure(self, error: Exception, document: Document) -> CommandError:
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
            raise CommandError(text) from error
        return text


class _Records:
    """Splits text at the record separator of ASCII, as grpcurl does."""

    def __init__(self) -> None:
        self._parts: list[str] = []

    def feed(self, text: str, *, is_last: bool = False) -> Iterator[Document]:
        *ends, rest = (f"{text}\x1e" if is_last else text).split("\x1e")
        for end in ends:
            document = Document("".join([*self._parts, end]))
            self._parts.clear()
            yield document
        self._parts.append(rest)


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
            raise CommandError(
                f"the request is not a valid {kind.DESCRIPTOR.full_name} in text format: {error}"
            ) from error
        return message

    async def write(self, message: Any) -> str:
        """Return the text of a message."""
        await reveal(self._schema, message)
        try:
            text: str = text_format.MessageToString(message, descriptor_pool=self._schema.pool)
        except RecursionError:
            raise CommandError(f"this {message.DESCRIPTOR.full_name} is nested too deeply to be shown") from None
        return printable(text, "\n").removesuffix("\n")


def _failure_at(document: Document, at: int, text: str) -> CommandError:
    line, column = document.place(at)
    return CommandError(f"the request, line {line}, column {column}: {text}")


@dataclass(frozen=True, slots=True)
class Document:
    """The text of one document, and the line and column (from 1) at which it starts in the input."""

    text: str
    line: int = 1
    column: int = 1

    def place(self, at: int) -> tuple[int, int]:
        """Return the input line and column of the character at index ``at``."""
        before = self.text[:at]
        lines = before.count("\n")
        return self.line + lines, (len(before) - before.rfind("\n") if lines else self.column + at)


class JsonDocuments:
    """Finds the boundaries of JSON documents. Invalid JSON is kept in one piece, so that the parser reports it.

    Each piece of text is scanned once, and each document is joined once.
    """

    def __init__(self) -> None:
        self._parts: list[str] = []  # of the document that has started
        self._depth = 0
        self._is_word = False  # a number, or a name such as true
        self._is_in_text = False
        self._is_escaped = False  # the last piece ended with a backslash
        self._line = 1
        self._column = 1

    def feed(self, text: str, *, is_last: bool = False) -> Iterator[Document]:
        """Yield the documents that end in ``text``; with ``is_last``, also any incomplete remainder."""
        start = 0
        while (start := self._skip_blanks(text, start)) < len(text):
            if not self._parts:
                self._is_word = _MARK.match(text, start) is None
            end = self._end_of_word(text, start) if self._is_word else self._end_of_value(text, start)
            self._parts.append(text[start:end])
            if end is None:
                break
            yield self._cut()
            start = end
        if is_last and self._parts:
            yield self._cut()

    def _skip_blanks(self, text: str, start: int) -> int:
        """Return where the next document starts, or where the one that has started goes on."""
        if self._parts:
            return start
        end = _BLANK.match(text, start).end()  # type: ignore[union-attr]  # it always matches
        self._move_past(text[start:end])
        return end

    def _end_of_word(self, text: str, start: int) -> int | None:
        end = _WORD.match(text, start).end()  # type: ignore[union-attr]  # it always matches
        return end if end < len(text) else None

    def _end_of_value(self, text: str, at: int) -> int | None:
        """Return the end of a string, array or object, or None if it goes on in the next piece."""
        at += self._is_escaped
        while found := (_IN_TEXT if self._is_in_text else _MARK).search(text, at):
            mark, at = found[0], found.end()
            if mark == "\\":
                at += 1
            elif mark == '"':
                self._is_in_text = not self._is_in_text
            else:
                self._depth += 1 if mark in "[{" else -1
            if self._depth <= 0 and not self._is_in_text:
                return at
        self._is_escaped = at > len(text)
        return None

    def _cut(self) -> Document:
        document = Document("".join(self._parts), self._line, self._column)
        self._move_past(document.text)
        self._parts.clear()
        self._depth = 0
        self._is_in_text = False
        self._is_escaped = False
        return document

    def _move_past(self, text: str) -> None:
        self._line, self._column = Document(text, self._line, self._column).place(len(text))


async def reveal(schema: Schema, message: Any, depth: int = 0) -> None:
    """Load the type of every Any in ``message`` into the pool of ``schema``.

    As in grpcurl, an Any of an unknown type is replaced by a message with its type URL, an error and its bytes.
    """
    for value in _values_in(message):
        if depth >= _MAX_DEPTH:
            raise CommandError(f"the message has Any values nested more than {_MAX_DEPTH} deep")
        name = value.type_url.rpartition("/")[2]
        if not name:
            continue
        try:
            kind = None if await schema.find(name) is None else await schema.message_class(name)
        except (CommandError, RpcError):  # the call's deadline may have expired already
            kind = None
        if kind is None:
            await _replace(schema, value, name)
            continue
        inner = parsed(kind, value.value)
        await reveal(schema, inner, depth + 1)
        value.value = inner.SerializeToString()


async def _replace(schema: Schema, value: Any, name: str) -> None:
    schema.add_file(_unknown())
    text = f"{name} is not recognized; see @value for raw binary message data"
    kind = await schema.message_class(_UNKNOWN)
    value.value = kind(type=value.type_url, error=text, value=value.value).SerializeToString()
    value.type_url = f"type.googleapis.com/{_UNKNOWN}"


def _unknown() -> Any:
    package, _, name = _UNKNOWN.rpartition(".")
    file = FileDescriptorProto(name="orbit_net/cli/unknown.proto", package=package, syntax="proto3")
    message = file.message_type.add(name=name)
    for number, (field, kind) in enumerate((("type", "STRING"), ("error", "STRING"), ("value", "BYTES")), 1):
        message.field.add(name=field, number=number, label=1, type=f"TYPE_{kind}", json_name=f"@{field}")
    return file


def _values_in(message: Any) -> Iterator[Any]:
    """Yield the outermost Any values of a message."""
    if message.DESCRIPTOR.full_name == "google.protobuf.Any":
        yield message
        return
    for field, value in message.ListFields():
        if field.type != FieldDescriptor.TYPE_MESSAGE:
            continue
        if not field.is_repeated:
            yield from _values_in(value)
        elif not field.message_type.GetOptions().map_entry:
            for one in value:
                yield from _values_in(one)
        elif field.message_type.fields_by_name["value"].type == FieldDescriptor.TYPE_MESSAGE:
            for one in value.values():
                yield from _values_in(one)


def parsed(kind: Any, data: bytes) -> Any:
    """Parse ``data`` as a message of the class ``kind``. Raises :class:`CommandError`."""
    try:
        return kind.FromString(data)
    except DecodeError:
        text = f"the server sent {len(data)} bytes that are not a valid {kind.DESCRIPTOR.full_name}"
        raise CommandError(f"{text}: check that the descriptors match the server's") from None
