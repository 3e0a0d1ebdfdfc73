"""Answer the conformance runner with google.protobuf's classes, through the default codec: ``pb2_testee.py FOLDER``."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from google.protobuf import descriptor_pool, json_format, message_factory

from conformance.testee import serve
from orbit_net.codec import Codec

_POOL, _CODEC = descriptor_pool.DescriptorPool(), Codec()
_PROTOBUF, _JSON = 1, 2  # of conformance.WireFormat
_IGNORE_UNKNOWN = 3  # of conformance.TestCategory


def _class(name: str) -> Any:
    return message_factory.GetMessageClass(_POOL.FindMessageTypeByName(name))


def answer(data: bytes) -> Any:
    """Return the response to one request."""
    request, response = (
        _class("conformance.ConformanceRequest").FromString(data),
        _class("conformance.ConformanceResponse"),
    )
    if request.message_type == "conformance.FailureSet":
        return response(protobuf_payload=b"")
    payload, output = request.WhichOneof("payload"), request.requested_output_format
    if output not in (_PROTOBUF, _JSON) or payload not in ("protobuf_payload", "json_payload"):
        return response(skipped="only binary and JSON are supported")
    cls, failure = _class(request.message_type), "parse_error"
    try:
        if payload == "protobuf_payload":
            message = _CODEC.decode(request.protobuf_payload, cls)
        else:
            message = json_format.Parse(request.json_payload, cls(), request.test_category == _IGNORE_UNKNOWN, _POOL)
        failure = "serialize_error"
        if output == _JSON:
            return response(json_payload=json_format.MessageToJson(message, descriptor_pool=_POOL))
        return response(protobuf_payload=_CODEC.encode(message, cls))
    except Exception as error:  # noqa: BLE001 - json_format raises many classes
        return response(**{failure: ascii(error)})


def main(folder: str) -> None:
    """Serve on standard input and output."""
    for line in Path(folder, "descriptors.txt").read_text().splitlines():
        file = _POOL.AddSerializedFile(bytes.fromhex(line))
        message_factory.GetMessageClassesForFiles([file.name], _POOL)
    serve(lambda data: answer(data).SerializeToString(), sys.stdin.buffer, sys.stdout.buffer)


if __name__ == "__main__":
    main(*sys.argv[1:])
