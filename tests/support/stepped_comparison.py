"""Compares decoding in steps with plain decoding, on seeded input that is valid or damaged.

It runs as a program, with ``PIECE`` set before the decoders are imported, so that short input takes the long paths.
"""

import json
import random
import tempfile
from dataclasses import make_dataclass
from importlib import import_module
from pathlib import Path

from google.protobuf import descriptor_pool, message_factory

from orbit_net._rpc.codec.codec import decode_steps
from orbit_net._rpc.codec.json.codec import WebJsonCodec
from orbit_net._rpc.codec.merging.cutting import framed
from orbit_net.codec import Codec, JsonCodec, MessageCodec
from orbit_net.compiler import load_protos
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import find_inputs
from support.everything.everything import v1 as everything
from support.everything_google import google
from support.google_classes import fill

PROTO = """syntax = "proto2"; package old;
enum Closed { ZERO = 0; ONE = 1; NEGATIVE = -1; }
message Old {
  optional string text = 1;
  repeated int64 numbers = 2 [packed = true];
  repeated fixed64 wide = 3 [packed = true];
  map<string, Old> children = 4;
  map<string, string> labels = 5;
  optional Old child = 6;
  repeated Old rows = 7;
  repeated Closed closed = 8 [packed = true];
  repeated group Part = 9 { optional Old inner = 1; }
  oneof choice { Closed chosen = 10; Old other = 11; }
  extensions 12 to 14;
}
extend Old { repeated Old extras = 12; }
"""
UNKNOWN_GROUP = b"\xf3\x01" + b"\xf8\x01\x01\x7b\x78\x01\x7c" * 6 + b"\xf4\x01"
NESTED = {"a": [1, -0.0, 'x,"y]', None, [[], {}], {"b": [True] * 9}] * 3, "c": {str(n): n for n in range(9)}}
WELL_KNOWN = {
    "struct": NESTED,
    "list": [NESTED],
    "any": {"@type": "type.googleapis.com/everything.v1.Lists", "anInt32": list(range(20))},
}


def old_classes():
    """Return our class of ``Old``, and Google's."""
    pool = descriptor_pool.DescriptorPool()
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "old.proto")
        path.write_text(PROTO)
        [file] = read_protos(find_inputs([str(path)], [path.parent]))
        pool.AddSerializedFile(file)
        return load_protos(folder).old.Old, message_factory.GetMessageClassesForFiles(["old.proto"], pool)["old.Old"]


def buf_class(theirs):
    files = import_module("protobuf.wkt").FileDescriptorSet
    return files.from_binary(framed(10, theirs.DESCRIPTOR.file.serialized_pb)).to_registry().message("old.Old").type


def betterproto_class(name, depth=3):
    """Return a class with the first seven fields of ``Old``."""
    library = import_module(name)

    def field(number, kind, value=None, **options):
        if name == "betterproto":
            return library.dataclass_field(number, kind, map_types=value and ("string", value))
        return library.field(number, kind, map_meta=value and library.map_meta("string", value), **options)

    fields = [
        ("text", str, field(1, "string")),
        ("numbers", list[int], field(2, "int64", repeated=True)),
        ("wide", list[int], field(3, "fixed64", repeated=True)),
        ("labels", dict[str, str], field(5, "map", "string")),
    ]
    if depth:
        inner = betterproto_class(name, depth - 1)
        fields += [
            ("children", dict[str, inner], field(4, "map", "message")),
            ("child", inner if name == "betterproto" else inner | None, field(6, "message", optional=True)),
            ("rows", list[inner], field(7, "message", repeated=True)),
        ]
    return make_dataclass("Old", fields, bases=(library.Message,), eq=False, repr=False)


def damaged(data, rng, alphabet):
    position = rng.randrange(len(data) + 1)
    if rng.random() < 0.2:
        return data[:position]
    inserted = bytes(rng.choices(alphabet, k=rng.choice([0, 1, 1, 1, 2])))
    return data[:position] + inserted + data[position + rng.choice([0, 1, 1]) :]


def binary_inputs(theirs, rng, count):
    for depth in (95, 100, 101):
        data = framed(10, b"\x08\x01" * 20) if theirs.__name__ == "Old" else UNKNOWN_GROUP
        for _ in range(depth):
            data = framed(50, data)
        yield data
    for _ in range(count):
        first, second = (fill(theirs(), rng, 2).SerializeToString() for _ in range(2))
        data = first + rng.choice([b"", UNKNOWN_GROUP, framed(98, second)]) + second
        yield data
        for _ in range(4):
            yield damaged(data, rng, [*range(20), 50, 58, 123, 124, 127, 128, 255])
        yield first + damaged(UNKNOWN_GROUP, rng, [0, 7, 123, 124, 128]) + second


def json_inputs(rng, count):
    for _ in range(count):
        sent = fill(google.Everything(), rng, 1)
        sent.ClearField("known")
        value = json.loads(JsonCodec().encode(sent, type(sent)))
        value |= rng.choice([{}, {"known": WELL_KNOWN}, {"noSuchField": NESTED}, {"many": [dict(value)] * 2}])
        data = json.dumps(value, indent=rng.choice([None, 1])).encode()
        yield data
        for _ in range(5):
            yield damaged(data, rng, b'{}[],:"\\ 0-ex\xff')


def old_json(rng, depth):
    """Return the JSON of an ``Old``. It may have unknown keys, and two members of the oneof."""
    value = {
        "text": "x" * 20,
        "numbers": ["-7", 0] * 5,
        "wide": None,
        "labels": dict.fromkeys("abcd", ""),
        "new": NESTED,
    }
    if depth:
        value["rows"] = [{}, old_json(rng, depth - 1), {"text": "y"}]
        value["children"] = {"a": {}, rng.choice(["", "b"]): old_json(rng, depth - 1)}
        value |= {"child": old_json(rng, depth - 1), "other": old_json(rng, 0), "chosen": "ONE"}
    return dict(rng.sample(list(value.items()), rng.randrange(len(value) + 1)))


def old_json_inputs(rng, count):
    for key in ("text", "numbers", "labels", "child", "rows", "children"):
        for wrong in (["x" * 20], {"a": "x" * 20}, [["x" * 20]], {"a": ["x" * 20]}, [{"a": "x" * 20}]):
            yield json.dumps({key: wrong}).encode()
    for depth in (99, 100):
        yield b'{"child":' * depth + b'{"numbers":[1,2,3,4,5,6,7,8,9]}' + b"}" * depth
    for _ in range(count):
        data = json.dumps(old_json(rng, 2)).encode()
        yield data
        yield damaged(data, rng, b"0x")


def outcome(function, *arguments):
    try:
        message = function(*arguments)
    except Exception as error:  # noqa: BLE001 - compared
        return type(error), str(error)
    try:
        return MessageCodec().encode(message, type(message))
    except Exception:  # noqa: BLE001 - betterproto stores values of the wrong wire type
        return repr(message)


def compare(codecs, cls, inputs):
    inputs = list(inputs)
    for codec in codecs:
        pauses = []

        def counted(steps, pauses=pauses):
            while True:
                try:
                    pauses.append(next(steps))
                except StopIteration as end:
                    return end.value

        for data in inputs:
            plain = outcome(codec.decode, data, cls)
            stepped = outcome(counted, decode_steps(codec, data, cls))
            assert stepped == plain, f"{type(codec).__name__}: {stepped!r:.300} != {plain!r:.300} for {data.hex()}"
        assert len(pauses) > len(inputs), "the decoder has fallen back to one step"


def main(kind, seed, count):
    rng = random.Random(seed)
    ours, theirs = old_classes()
    old = binary_inputs(theirs, rng, count)
    if kind == "json":
        codecs = [JsonCodec(), WebJsonCodec(5, by_memory=True, strict=True)]
        for cls in (everything.Everything, google.Everything):
            compare(codecs, cls, json_inputs(rng, count))
    elif kind == "orbit_net":
        codecs = [Codec(), MessageCodec(), Codec(max_elements=40)]
        compare(codecs, ours, old)
        compare(codecs, everything.Everything, binary_inputs(google.Everything, rng, count))
    elif kind == "google.protobuf":
        compare([Codec(), MessageCodec()], theirs, old)
        compare([Codec(), MessageCodec()], google.Everything, binary_inputs(google.Everything, rng, count // 4))
    else:
        cls = buf_class(theirs) if kind == "protobuf" else betterproto_class(kind)
        compare([MessageCodec()], cls, old)
        compare([WebJsonCodec(100_000)], cls, old_json_inputs(rng, count))
    if kind == "protobuf":
        compare([JsonCodec()], import_module("protobuf.wkt").Struct, [json.dumps(NESTED).encode()])

        class WithDefault(cls):
            def __init__(self):
                super().__init__(numbers=[7])

        compare([JsonCodec()], WithDefault, [json.dumps({"numbers": [1] * 3_000}).encode()])
