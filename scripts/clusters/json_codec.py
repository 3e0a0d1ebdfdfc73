"""Messages as JSON, for services that need no proto."""

from __future__ import annotations

import json
from typing import Any, Final

_ENCODER: Final = json.JSONEncoder(separators=(",", ":"))
_DECODER: Final = json.JSONDecoder()


class JsonCodec:
    __content_subtype__ = "json"

    def encode(self, message: Any, message_type: Any) -> bytes:
        return _ENCODER.encode(message).encode()

    def decode(self, data: bytes, message_type: Any) -> Any:
        return _DECODER.decode(data.decode())
