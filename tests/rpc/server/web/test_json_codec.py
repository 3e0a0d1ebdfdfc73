"""The web's JSON is equally strict and bounded for our messages and for google.protobuf's."""

import json

import pytest
from google.protobuf import field_mask_pb2, json_format
from grpclib.exceptions import GRPCError

from orbit_net._rpc.codec.failures import ElementLimitError
from orbit_net._rpc.codec.json.codec import WebJsonCodec
from support.everything.everything.v1 import Everything
from support.everything_google import google

pytestmark = pytest.mark.parametrize("cls", [Everything, google.Everything], ids=["ours", "google"])


def test_valid_json_with_a_bom_is_read_as_google_reads_it(cls):
    known = {"instant": "2024-01-31T12:00:00Z", "span": "-1.5s", "aBool": False, "struct": {"a": [None, 1, {}, [], ""]}}
    known["any"] = {"@type": "type.googleapis.com/google.protobuf.Duration", "value": "1s"}
    maps = {"k": {"true": "a"}, "n": {"a": {}}}
    value = {"known": known, "maps": maps, "many": [{"number": 0}], "lists": {"colour": [1]}, "text": None, "self": {}}
    message = WebJsonCodec(999).decode(json.dumps({**value, "new": 1}).encode("utf-8-sig"), cls)
    assert google.Everything.FromString(message.SerializeToString()) == json_format.ParseDict(
        value, google.Everything()
    )


def test_invalid_json_is_rejected_with_its_cause(cls):
    for text, cause in {
        '{"inside": []}': "an object",
        '{"position": "!!"}': "base64",
        '{"real": true}': "a number",
        '{"value": "1_0"}': "an integer",
        '{"number": 1, "text": ""}': "oneof",
        '{"colourChoice": 1, "colour_choice": 1}': "twice",
        '{"many":[' * 120 + "]}" * 120: "too deeply",
        "9" * 5_000: "too many digits",
    }.items():
        with pytest.raises(GRPCError, match=cause):
            WebJsonCodec(999).decode(text.encode(), cls)


@pytest.mark.parametrize("comma", [",", "\\u002c"])
def test_the_masks_of_a_message_share_its_element_limit_also_in_any(cls, comma):
    packed = {"@type": f"a/{field_mask_pb2.FieldMask.DESCRIPTOR.full_name}", "value": "a|" * 600}
    one = json.dumps({"known": {"any": packed}}).replace("|", comma)
    assert WebJsonCodec(999).decode(one.encode(), cls).known.any.value
    with pytest.raises(ElementLimitError):
        WebJsonCodec(999).decode(f'{{"many": [{one}, {one}]}}'.encode(), cls)


def test_a_strict_codec_names_an_unknown_field_or_enum_value_with_its_path(cls):
    packed = {"@type": f"a/{field_mask_pb2.FieldMask.DESCRIPTOR.full_name}", "value": "a", "new": 1}
    for value, cause in [
        ({"many": [{}, {"self": {"new": 1}}]}, r"Everything\.many\[1\]\.self: unknown field 'new'"),
        ({"lists": {"colour": ["NEW"]}}, r"Everything\.lists\.colour\[0\]: 'NEW'"),
        ({"known": {"any": packed}}, r"Everything\.known\.any: "),
    ]:
        WebJsonCodec(999).decode(json.dumps(value).encode(), cls)
        with pytest.raises(GRPCError, match=cause):
            WebJsonCodec(999, strict=True).decode(json.dumps(value).encode(), cls)
