"""Re-encodes a file descriptor as protoc encodes it, so that generated code does not depend on the compiler.

buf's descriptors differ from protoc's in two ways. buf writes the fields of options in another order. And its images
keep the options that are declared with source retention, which protoc strips.
"""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.frontend.raw import SOURCE_CODE_INFO, field_spans
from orbit_net.compiler.frontend.tree import Field, Label, Message
from orbit_net.compiler.frontend.well_known import descriptor_message
from orbit_net.compiler.frontend.wire import delimited

if TYPE_CHECKING:
    from orbit_net.compiler.frontend.tree import File

__all__ = ["Canonicalizer"]

_RETENTION_SOURCE: Final = 2


class Canonicalizer:
    """Rewrites the descriptors of one compiler run."""

    def __init__(self) -> None:
        self._fields: dict[tuple[str, int], Field] = {}
        self._indexed: set[Message] = set()

    def add_extensions(self, file: File) -> None:
        """Register the extensions of a linked file, which options may use."""
        for node in file.walk():
            if isinstance(node, Field) and node.extended:
                self._fields[node.extended.full_name, node.number] = node

    def descriptor(self, data: bytes) -> bytes:
        """Return a descriptor with all fields in the order of their numbers."""
        try:
            return self._message(data, descriptor_message("FileDescriptorProto"))
        except (ValueError, IndexError, RecursionError):  # an option with a group, or one that only its reader rejects
            return data

    def _message(self, data: bytes, kind: Message) -> bytes:
        if kind not in self._indexed:
            self._indexed.add(kind)
            self._fields |= {(kind.full_name, field.number): field for field in kind.fields}
        parts = []
        for number, spans in groupby(sorted(field_spans(data)), lambda span: span[0]):
            field = self._fields.get((kind.full_name, number))
            if field and field.options.last("retention") == _RETENTION_SOURCE:
                continue
            is_source_info = number == SOURCE_CODE_INFO and kind.name == "FileDescriptorProto"
            if not field or not isinstance(field.target, Message) or is_source_info:
                parts += [data[begin:end] for _, begin, _, end in spans]
                continue
            values = [data[start:end] for _, _, start, end in spans]
            for value in values if field.label is Label.REPEATED else [b"".join(values)]:
                encoded = self._message(value, field.target)
                if encoded or not value or field.name != "options":
                    parts.append(delimited(number, encoded))
        return b"".join(parts)
