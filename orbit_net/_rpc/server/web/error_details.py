"""The JSON forms of rich error details."""

from __future__ import annotations

import math
from base64 import b64encode
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit_net._rpc.codec.codec import MessageCodec
from orbit_net._rpc.codec.json.codec import WebJsonCodec
from orbit_net._rpc.codec.pool import SPECIAL, find_type
from orbit_net._rpc.http2.metadata import encode_binary
from orbit_net.errors import CodecError

if TYPE_CHECKING:
    from orbit_net._rpc.server.web.site import Site


class Detail(NamedTuple):
    """One detail of an error. ``json`` is None if the server does not know the type."""

    url: str
    data: bytes
    json: Any

    @property
    def name(self) -> str:
        """The full name of the type."""
        return self.url.rpartition("/")[2]

    def for_connect(self) -> dict[str, Any]:
        """Return Connect's form, which has the readable JSON under ``debug``."""
        packed = {"type": self.name, "value": encode_binary(self.data).decode()}
        return packed if self.json is None else {**packed, "debug": self.json}

    def for_google(self) -> dict[str, Any]:
        """Return the ProtoJSON of an ``Any``; for an unknown type, with its bytes."""
        if self.json is None:
            return {"@type": self.url, "value": b64encode(self.data).decode()}
        package, _, name = self.name.rpartition(".")
        is_special = package == "google.protobuf" and name in SPECIAL
        return {"@type": self.url, **({"value": self.json} if is_special else self.json)}


def read_details(data: bytes, site: Site) -> list[Detail]:
    """Return the details in a serialized ``google.rpc.Status``; none for a custom format."""
    from orbit_net.proto.google.rpc import Status  # noqa: PLC0415 - loads the google.rpc messages

    try:
        details = Status.parse(data).details
    except CodecError:
        return []
    classes = [cls for each in site.handlers.values() for cls in (each.request_type, each.reply_type)]
    pools = list(dict.fromkeys(getattr(cls, "__proto_pool__", None) for cls in (*classes, Status)))
    writer = WebJsonCodec(0, defaults=site.settings.json_defaults, proto_names=site.settings.json_proto_names)
    return [Detail(each.type_url, each.value, _readable(each, pools, writer)) for each in details]


def retry_after(details: list[Detail]) -> int:
    """Return the whole seconds that a ``RetryInfo`` asks the client to wait, or 0."""
    delays = [text for each in details if each.name == "google.rpc.RetryInfo" for text in (each.json or {}).values()]
    return max(0, math.ceil(float(delays[0].removesuffix("s")))) if delays else 0


def _readable(packed: Any, pools: list[Any], writer: WebJsonCodec) -> Any:
    for pool in pools:
        with suppress(CodecError):
            cls = find_type(type(packed), packed.type_url, pool)
            return writer.to_value(MessageCodec().decode(packed.value, cls), cls)
    return None
