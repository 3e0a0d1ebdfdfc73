"""Answer the conformance runner: ``python testee.py FOLDER``, where FOLDER has the generated messages.

Each request and each response is a message after its length in four bytes, little-endian. Formats other than binary
and JSON are skipped.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any, BinaryIO

from orbit_net.errors import DecodeError, EncodeError

_LENGTH = struct.Struct("<I")
_PACKAGES = ("proto2", "proto3", "editions", "editions.proto2", "editions.proto3")


def answer(conformance: Any, types: dict[str, Any], data: bytes) -> Any:
    """Return the response to one request. ``types`` has the message classes by type URL."""
    request = conformance.ConformanceRequest.parse(data)
    response, formats = conformance.ConformanceResponse, conformance.WireFormat
    if request.message_type == "conformance.FailureSet":
        return response(protobuf_payload=b"")
    output = request.requested_output_format
    if output not in (formats.PROTOBUF, formats.JSON) or request.protobuf_payload is request.json_payload is None:
        return response(skipped="only binary and JSON are supported")
    cls = types[f"type.googleapis.com/{request.message_type}"]
    try:
        if request.json_payload is None:
            message = cls.parse(request.protobuf_payload)
        else:
            ignore = request.test_category == conformance.TestCategory.JSON_IGNORE_UNKNOWN_PARSING_TEST
            message = cls.from_json(request.json_payload, ignore_unknown_fields=ignore)
    except DecodeError as error:
        return response(parse_error=str(error))
    try:
        if output == formats.JSON:
            return response(json_payload=message.to_json())
        return response(protobuf_payload=bytes(message))
    except EncodeError as error:
        return response(serialize_error=str(error))


def serve(respond: Callable[[bytes], bytes], requests: BinaryIO, answers: BinaryIO) -> None:
    """Answer until the runner closes its end."""
    while head := requests.read(_LENGTH.size):
        [size] = _LENGTH.unpack(head)
        data = respond(requests.read(size))
        answers.write(_LENGTH.pack(len(data)) + data)
        answers.flush()


def main(folder: str) -> None:
    """Serve on standard input and output."""
    sys.path.insert(0, folder)
    for package in _PACKAGES:
        import_module(f"conformance_messages.protobuf_test_messages.{package}")
    types = import_module("conformance_messages.message_pool").default_message_pool.url_to_type
    conformance = import_module("conformance_messages.conformance")
    serve(lambda data: bytes(answer(conformance, types, data)), sys.stdin.buffer, sys.stdout.buffer)


if __name__ == "__main__":
    main(*sys.argv[1:])
