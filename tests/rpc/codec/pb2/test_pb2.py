"""The compiled codec behind pure-Python google.protobuf, against protobuf's own code.

``scripts/conformance`` runs this file on the oldest and the newest supported protobuf.
"""

import functools
import math
import random
import signal
import struct
from concurrent.futures import ThreadPoolExecutor
from operator import call
from unittest import mock

import pytest
from google.protobuf import descriptor_pool, message_factory, struct_pb2
from google.protobuf.internal import api_implementation, decoder, python_message

from orbit_net import grpcio
from orbit_net._rpc.codec.codec import run_serializer
from orbit_net._rpc.codec.pb2 import dispatch as pb2_dispatch
from orbit_net._rpc.codec.pb2 import functions as pb2_functions
from orbit_net._rpc.codec.pb2.check import private_state
from orbit_net._rpc.codec.runtime import write
from orbit_net.codec import Codec, MessageCodec
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import find_inputs
from support.everything_google import google
from support.google_classes import fill, scalar

pytestmark = [pytest.mark.once, pytest.mark.private_names]

PROTO2 = """
syntax = "proto2";
enum Closed { ZERO = 0; ONE = 1; NEGATIVE = -1; }
message Needy { required int32 id = 1; }
message Old {
  optional Closed one = 1 [default = ONE];
  repeated Closed many = 2;
  repeated Closed packed = 3 [packed = true];
  map<int32, Closed> enums = 4;
  optional Old child = 5;
  repeated group Row = 6 { optional Old inner = 1; }
  map<string, Old> children = 7;
  map<string, string> labels = 8;
  map<bool, float> floats = 9;
  oneof choice { Closed chosen = 10; Old other = 11; double ratio = 12; Needy needy = 13; }
  extensions 100 to 199;
}
extend Old { optional int32 extra = 100; repeated Old extras = 101; }
message Holder { repeated Needy needy = 1; map<int32, Needy> unchecked = 2; }
"""
PROTO2 += f"message Wide {{ {''.join(f'optional int32 f{number} = {number};' for number in range(70, 0, -1))} }}"
NAMES = ["Scalars", "Presence", "Lists", "Unpacked", "Maps", "WellKnown", "Everything", "Old", "Holder", "Wide"]


@pytest.fixture(autouse=True)
def warm(monkeypatch):
    if api_implementation.Type() != "python":
        pytest.skip("not applicable: protobuf is compiled")
    monkeypatch.setattr(pb2_dispatch, "_remaining", 0)
    assert pb2_dispatch.load() is pb2_functions


@pytest.fixture(scope="module")
def classes(tmp_path_factory):
    path, pool = tmp_path_factory.mktemp("pb2") / "old.proto", descriptor_pool.DescriptorPool()
    path.write_text(PROTO2)
    for data in read_protos(find_inputs([str(path)], [path.parent])):
        pool.AddSerializedFile(data)
    return vars(google) | message_factory.GetMessageClassesForFiles(["old.proto"], pool)


@pytest.fixture
def compiled_calls(monkeypatch):
    """The names of the compiled functions that have succeeded."""
    calls = []

    def record(function, *arguments):
        result = function(*arguments)
        calls.append(function.__name__)
        return result

    for function in (pb2_functions.parse, pb2_functions.serialize):
        monkeypatch.setattr(pb2_functions, function.__name__, functools.partial(record, function))
    return calls


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except Exception as error:  # noqa: BLE001 - compared with protobuf's
        return type(error).__name__, str(error), repr(error.__context__)


def mutate(held, chance):
    """Change or read one of the messages ``held``. Children join them, and stay when their parent drops them."""
    message = chance.choice(held)
    fields = [field for field, _ in message.ListFields()] * 3 + list(message.DESCRIPTOR.fields)
    field = chance.choice(fields)
    value = message.Extensions[field] if field.is_extension else getattr(message, field.name)
    if chance.random() < 0.2:
        chance.choice([message.ByteSize, message.DiscardUnknownFields, lambda: message.ClearField(field.name)])()
    elif field.message_type and field.message_type.GetOptions().map_entry:
        key, item = field.message_type.fields
        found = value[chance.choice([*value, scalar(key, chance)])]
        if item.message_type:
            held.append(found)
        else:
            value[scalar(key, chance)] = scalar(item, chance)
    elif field.message_type:
        held.append(chance.choice([*value, value.add()]) if field.is_repeated else value)
    else:
        new = scalar(field, chance) if chance.random() < 0.9 else -math.nan
        (value.append if field.is_repeated else functools.partial(setattr, message, field.name))(new)


def history(run, cls, data, rounds):
    """Return every result and private state of decoding a message, then encoding and mutating it in turns."""
    message = outcome(run, cls.FromString, data)
    seen, held, chance = [private_state(message, {})], [message], random.Random(bytes(data))
    for _ in range(rounds if type(message) is cls else 0):
        seen += outcome(run, cls.SerializeToString, message), private_state(held, {})
        seen += [outcome(mutate, held, chance) for _ in range(8)]
    return seen


def assert_same(cls, data, rounds=1):
    assert history(run_serializer, cls, data, rounds) == history(call, cls, data, rounds), data


def sample(cls, chance):
    extra = chance.choice([b"", b"", b"\xa0\x06\x01", b"\xaa\x06\x02\x08\x01"])  # extensions of Old, otherwise unknown
    return fill(cls(), chance, 2).SerializePartialToString() + extra


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("name", NAMES)
def test_decoded_message_matches_protobuf_through_later_mutations(classes, compiled_calls, name, seed):
    chance = random.Random(seed)
    for _ in range(3):
        assert_same(classes[name], sample(classes[name], chance), rounds=4)
    assert compiled_calls.count("parse") == 3


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("name", NAMES)
def test_corrupt_or_merged_input_gives_the_result_or_error_of_protobuf(classes, name, seed):
    chance, cls = random.Random(seed), classes[name]
    for _ in range(12):
        data = sample(cls, chance)
        at = chance.randrange(len(data) + 1)
        piece = chance.choice([b"", b"\0", b"\x80", b"\xff\xff", chance.randbytes(1)])
        damaged = data[:at] + piece + data[at + (len(piece) or 1) :]
        assert_same(cls, chance.choice([damaged, damaged, data[:at], data + sample(cls, chance)]))


@pytest.mark.parametrize(
    ("name", "data"),
    [
        pytest.param("Scalars", b"\x18\x01\x18\x00", id="zero after a value"),
        pytest.param("Scalars", b"\x98\x00\x01", id="padded tag"),
        pytest.param("Scalars", b"\x09" + b"\xff" * 8, id="NaN with a payload"),
        pytest.param("Scalars", bytearray(b"\x7a\x01x"), id="bytearray"),
        pytest.param("Lists", b"\x12\x04" + b"\xff" * 4, id="packed NaN"),
        pytest.param("Lists", b"\x12\x08" + struct.pack("<2f", math.inf, -math.inf), id="both infinities"),
        pytest.param("Wide", b"\xb0\x04\x01\x80\x01\x01", id="sparse wide message"),
        pytest.param("Holder", b"\x08\x80\x00\xfa\x7f\x81\x00x\x1d1234\x1b\x08\x01\x1c", id="unknown fields"),
        pytest.param("Holder", b"\x18" + b"\xff" * 10 + b"\x01", id="unknown varint that is too long"),
        pytest.param("Holder", b"\x1a\x80\x80\x80\x80\x10", id="unknown field of 4 GiB"),
        pytest.param("Holder", b"\x00\x00", id="field number zero"),
        pytest.param("Lists", b"\x1a\x00", id="empty packed field"),
        pytest.param("Old", b"\x08\x07\x10\x07\x1a\x02\x01\x07\x18\x01\x22\x02\x10\x07", id="unknown enum numbers"),
        pytest.param("Old", b"\x50\x07", id="unknown enum number in a oneof"),
        pytest.param("Old", b"\x3a\x00\x42\x00\x4a\x02\x18\x01", id="incomplete map entries"),
        pytest.param("Old", b"\x3a\x08\x12\x02\x08\x01\x12\x02\x10\x01", id="map value in two pieces"),
    ],
)
def test_unusual_input_matches_protobuf(classes, name, data):
    assert_same(classes[name], data, rounds=3)


@pytest.mark.parametrize("data", [b"", b"\x42\x04\x0a\x00\x12\x00", b"\x33\x0a\x00\x34", b"\xaa\x06\x02\x2a\x00"])
def test_nesting_limit_is_that_of_protobuf(classes, monkeypatch, data):
    monkeypatch.setattr(decoder, "_recursion_limit", 5, raising=False)
    for _ in range(7):
        data = b"\x2a" + write(len(data)) + data
        assert_same(classes["Old"], data)


@pytest.mark.parametrize("value", [None, b"", google.Lists()], ids=["none", "bytes", "message"])
def test_serializer_treats_an_object_of_another_class_as_protobuf_does(value):
    serializer = google.Scalars.SerializeToString
    assert outcome(run_serializer, serializer, value) == outcome(serializer, value)


def test_wrapper_of_a_serializer_is_still_called():
    for function in (google.Scalars.FromString, google.Scalars.SerializeToString):
        assert run_serializer(functools.wraps(function)(lambda _: "wrapped"), b"") == "wrapped"


@pytest.mark.parametrize("method", ["SerializeToString", "SerializePartialToString"])
def test_method_that_is_patched_after_compilation_is_still_called(method):
    codec, cls = Codec(), google.Scalars
    assert codec.encode(cls(), cls) == b""
    with mock.patch.object(cls, method, return_value=b"patched"):
        assert codec.encode(cls(), cls) == b"patched"


class Spy:
    """Counts the calls of a method. Like a wrapper of wrapt, it equals the method and has its attributes."""

    def __init__(self, method):
        self.method, self.calls = method, 0

    def __getattr__(self, name):
        return getattr(self.method, name)

    def __eq__(self, other):
        return self.method == other

    def __hash__(self):
        return hash(self.method)

    def __get__(self, instance, owner):
        self.calls += instance is not None
        return self if instance is None else self.method.__get__(instance)


@pytest.mark.parametrize("compiled_first", [False, True])
@pytest.mark.parametrize("patched", [struct_pb2.ListValue, struct_pb2.Value], ids=["outer", "nested"])
@pytest.mark.parametrize(
    "method",
    [
        "__init__",
        "ByteSize",
        "IsInitialized",
        "ListFields",
        "MergeFromString",
        "SerializePartialToString",
        "_InternalParse",
        "_InternalSerialize",
    ],
)
def test_patch_is_called_as_by_protobuf_and_compiled_code_resumes(compiled_calls, method, patched, compiled_first):
    def echo(run):
        data = b"\x0a\x02\x20\x01" * 2
        assert run(run(struct_pb2.ListValue.FromString, data).SerializeToString) == data

    def count(run):
        with mock.patch.object(patched, method, Spy(getattr(patched, method))) as spy:
            echo(run)
        return spy.calls

    pb2_functions._compile.cache_clear()
    if compiled_first:
        echo(pb2_dispatch.dispatch)
    assert count(pb2_dispatch.dispatch) == count(call)
    compiled_calls.clear()
    echo(pb2_dispatch.dispatch)
    assert compiled_calls == ["parse", "serialize"]


def test_exception_of_a_signal_handler_is_not_taken_for_a_failure_of_compiled_code(monkeypatch):
    def handler(number, frame):
        raise TimeoutError

    monkeypatch.setattr(pb2_functions, "parse", lambda *_: signal.raise_signal(signal.SIGINT))
    previous = signal.signal(signal.SIGINT, handler)
    try:
        with pytest.raises(TimeoutError):
            run_serializer(google.Scalars.FromString, b"")
    finally:
        signal.signal(signal.SIGINT, previous)


def test_self_check_rejects_a_protobuf_with_other_private_state(monkeypatch):
    original = python_message._Listener.__init__

    def initialise(self, parent):
        original(self, parent)
        self.added = 1

    monkeypatch.setattr(python_message._Listener, "__init__", initialise)
    assert pb2_dispatch.load.__wrapped__() is None


@pytest.mark.parametrize(("codec", "expected"), [(Codec, ["parse", "serialize"]), (MessageCodec, [])])
def test_only_the_default_codec_uses_compiled_code(compiled_calls, codec, expected):
    assert codec().encode(codec().decode(b"\x18\x01", google.Scalars), google.Scalars) == b"\x18\x01"
    assert compiled_calls == expected


def test_adapter_uses_compiled_code_on_both_sides(compiled_calls):
    cls = google.Lists
    message = fill(cls(), random.Random(1))
    handler = grpcio.unary_unary_rpc_method_handler(lambda request, _: request, cls.FromString, cls.SerializeToString)
    with ThreadPoolExecutor(1) as pool:
        server = grpcio.server(pool, [grpcio.method_handlers_generic_handler("a.Echo", {"Say": handler})])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            with grpcio.insecure_channel(f"127.0.0.1:{port}") as channel:
                assert channel.unary_unary("/a.Echo/Say", cls.SerializeToString, cls.FromString)(message) == message
        finally:
            server.stop(0).wait()
    assert compiled_calls == ["serialize", "parse"] * 2
