"""Descriptors, options, conversion and field masks, compared with google.protobuf's own classes."""

import copy
import dataclasses
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from google.protobuf import field_mask_pb2, text_format
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from orbit_net.compiler import compile_protos, load_protos
from orbit_net.compiler.importer import import_sources
from orbit_net.proto.google.protobuf import FieldMask
from orbit_net.protobuf import apply_mask, descriptor_of, from_google, options_of, to_google
from orbit_net.testing import ChannelFor
from support.everything.everything.v1 import Everything, Lists, Maps, Presence, Scalars, WellKnown
from support.everything_google import google
from support.everything_strategies import messages
from support.programs import output_of

CLASSES = st.sampled_from([Everything, Lists, Maps, Presence, Scalars, WellKnown])
KINDS = ["File", "Message", "Field", "Oneof", "Enum", "EnumValue", "Service", "Method"]
PROTOS = {
    "tags": 'import "google/protobuf/descriptor.proto"; message Tag { string text = 1; }'
    + "".join(f"extend google.protobuf.{kind}Options {{ Tag on_{kind.lower()} = 5000; }}" for kind in KINDS),
    "kinds": """import "tags.proto"; option (tags.on_file).text = "File";
        enum Kind { option (tags.on_enum).text = "Enum"; A = 0 [(tags.on_enumvalue).text = "EnumValue"]; }""",
    "unused": "message Unused {}",
    "items": """import "tags.proto"; import "kinds.proto"; import "unused.proto";
        message Item {
          option (tags.on_message).text = "Message"; option no_standard_descriptor_accessor = true;
          oneof one { option (tags.on_oneof).text = "Oneof"; kinds.Kind kind = 1 [(tags.on_field).text = "Field"]; }
        }""",
    "api": """import "tags.proto"; import "google/protobuf/empty.proto";
        service Api {
          option (tags.on_service).text = "Service";
          rpc Ping(google.protobuf.Empty) returns (google.protobuf.Empty) { option (tags.on_method).text = "Method"; }
        }""",
}


def write(folder, protos):
    for name, text in protos.items():
        (folder / f"{name}.proto").write_text(f'syntax = "proto3"; package {name}; {text}')
    return folder


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return write(tmp_path_factory.mktemp("protos"), PROTOS)


def theirs(message):
    return getattr(google, type(message).__name__).FromString(bytes(message))


def text(message):
    """Unlike messages, their texts are equal if they have a NaN."""
    return text_format.MessageToString(message, print_unknown_fields=True)


def paths_in(message):
    for field, value in message.ListFields():
        yield field.name
        if hasattr(value, "ListFields"):
            yield from (f"{field.name}.{path}" for path in paths_in(value))


@pytest.mark.release
@seed(1)
@given(CLASSES.flatmap(messages))
def test_conversion_equals_googles_parser_and_round_trips(message):
    converted = to_google(message)
    assert text(converted) == text(theirs(message)) == text(theirs(from_google(converted, type(message))))


@pytest.mark.release
@seed(1)
@settings(max_examples=200)
@given(CLASSES, st.data(), st.booleans(), st.booleans())
def test_mask_has_the_result_of_googles_merge(cls, data, whole, lists):
    source, destination = data.draw(messages(cls)), data.draw(messages(cls))
    expected, foreign = theirs(destination), theirs(destination)
    known = sorted({*paths_in(theirs(source)), *paths_in(expected), expected.DESCRIPTOR.fields[0].name})
    paths = data.draw(st.lists(st.sampled_from(known)))
    field_mask_pb2.FieldMask(paths=paths).MergeMessage(theirs(source), expected, whole, lists)
    for target in (destination, foreign):
        apply_mask(FieldMask(paths), source, target, replace_message_field=whole, replace_repeated_field=lists)
    assert text(theirs(destination)) == text(foreign) == text(expected)


def test_mask_copies_the_named_fields_and_keeps_the_others():
    kept, source = Scalars(a_float=0.1), Everything(text="a", class_=1, many=[Everything()], end=2)
    destination = Everything(number=1, scalars=kept)
    apply_mask(FieldMask(["text", "class", "many"]), source, destination)
    assert destination == Everything(text="a", class_=1, many=[Everything()], scalars=kept)
    assert destination.scalars is kept
    assert destination.many[0] is not source.many[0]


@pytest.mark.parametrize("path", ["", "*", "other", "end.x", "many.end", "maps.l.key", "inside.", "end\0x", None])
def test_invalid_mask_changes_nothing(path):
    destination = Everything(end=1)
    before = copy.deepcopy(destination)
    with pytest.raises(ValueError, match="field mask"):
        apply_mask(None if path is None else FieldMask(["end", path]), Everything(end=2), destination)
    assert destination == before


STORED = Everything(text="a", end=1, inside=Everything(end=2, value=3), many=[Everything()], known=WellKnown())


@pytest.mark.parametrize(
    ("paths", "source", "changes"),
    [
        (["inside.end"], Everything(), {"inside": Everything(value=3)}),
        (["inside"], Everything(inside=Everything(data="x")), {"inside": Everything(data="x")}),
        (["scalars.a_float", "self.end"], Everything(), {}),
        (["many", "end"], Everything(many=[Everything(end=5)]), {"many": [Everything(end=5)], "end": 0}),
        (["self.end", "number"], Everything(number=7), {"text": None, "number": 7}),
        ([], Everything(inside=Everything(end=9)), {"inside": Everything(end=9, value=3)}),
        (None, Everything(flag=False, scalars=Scalars()), {"text": None, "flag": False, "scalars": Scalars()}),
        (None, Everything(inside=Everything()), {}),
        (None, Everything(), {}),
    ],
)
def test_update_follows_aip_134(paths, source, changes):
    ours, foreign = copy.deepcopy(STORED), theirs(STORED)
    for destination in (ours, foreign):
        apply_mask(None if paths is None else FieldMask(paths), source, destination, aip134=True)
    assert ours == dataclasses.replace(STORED, **changes)
    assert foreign == theirs(ours)


def test_update_without_a_mask_replaces_a_time_as_a_whole():
    noon = datetime(2030, 1, 1, 12, tzinfo=UTC)
    stored = Everything(at=noon.replace(microsecond=5))
    apply_mask(None, Everything(at=noon), stored, aip134=True)
    assert stored.at == noon


@pytest.mark.slow
@seed(1)
@settings(max_examples=50)
@given(CLASSES, st.data())
def test_update_of_all_fields_gives_the_source(cls, data):
    source, destination = data.draw(messages(cls)), data.draw(messages(cls))
    apply_mask(FieldMask(["*"]), source, destination, aip134=True)
    assert text(theirs(destination)) == text(theirs(source))


@pytest.mark.parametrize("path", ["*", "other", "many.end", pytest.param("inside." * 101 + "end", id="deep")])
def test_invalid_update_changes_nothing(path):
    destination = theirs(STORED)
    with pytest.raises(ValueError, match="field mask"):
        apply_mask(FieldMask(["end", path]), Everything(), destination, aip134=True)
    assert destination == theirs(STORED)


def test_conversion_keeps_unknown_fields_and_takes_a_pb2_class():
    converted = to_google(Scalars.parse(b"\xf8\x07\x01"), google.Scalars)
    assert type(converted) is google.Scalars
    assert descriptor_of(converted) is google.Scalars.DESCRIPTOR
    assert bytes(from_google(converted, Scalars)) == b"\xf8\x07\x01"
    assert to_google(FieldMask(["a"])) == field_mask_pb2.FieldMask(paths=["a"])
    assert options_of(converted) == {}


def test_other_types_are_rejected():
    with pytest.raises(TypeError, match="Lists"):
        from_google(google.Lists(), Scalars)
    with pytest.raises(TypeError, match="Lists"):
        apply_mask(FieldMask(), Lists(), Scalars())
    with pytest.raises(TypeError, match="SimpleNamespace"):
        descriptor_of(SimpleNamespace())


def tag(subject):
    [(name, value)] = options_of(subject).items()
    assert name == f"tags.on_{value.text.lower()}"
    return value.text


@pytest.mark.anyio
async def test_options_are_read_from_calls_and_every_kind_of_descriptor(folder):
    protos, seen = load_protos([folder / "items.proto", folder / "api.proto"], folder), []
    [field] = descriptor_of(protos.items.Item).fields
    enum = field.enum_type
    assert [*map(tag, [enum.file, protos.items.Item(), field, field.containing_oneof, enum, *enum.values])] == KINDS[:6]

    class Api(protos.api.services.ApiBase):
        async def ping(self, request):
            return request

    async def read(call, proceed):
        seen.extend([tag(descriptor_of(call).containing_service), tag(call)])
        await proceed(call)

    async with ChannelFor([Api()], interceptors=[read], server_interceptors=[read]) as channel:
        await protos.api.services.ApiStub(channel).ping(protos.google.protobuf.Empty())
    assert seen == KINDS[6:] * 2


@pytest.mark.slow
@pytest.mark.parametrize(("old", "cause"), [("items", "items.Item"), ("kinds", "kinds.proto"), ("unused", None)])
def test_descriptor_needs_only_the_imported_modules_to_be_current(folder, old, cause):
    files = compile_protos([str(folder / "items.proto")], [folder])
    files[f"{old}/__init__.py"] = files[f"{old}/__init__.py"].partition("_pb.register_files")[0]
    [items] = import_sources({f"old_{old}/{path}": one for path, one in files.items()}, [f"old_{old}.items"])
    if cause is None:
        assert tag(items.Item) == "Message"
    else:
        with pytest.raises(LookupError, match=cause):
            options_of(items.Item)


@pytest.mark.slow
def test_two_versions_of_a_proto_have_their_own_descriptors(tmp_path):
    for name in "ab":
        protos = load_protos(write(tmp_path, {"twice": f"message M {{ int32 {name} = 1; }}"}))
        assert text(to_google(protos.twice.M(1))) == f"{name}: 1\n"


@pytest.mark.release
def test_optional_packages_are_needed_only_on_use():
    program = """if True:
        import sys
        sys.modules["google"] = sys.modules["protovalidate"] = None
        import orbit_net.details, orbit_net.interceptors, orbit_net.protobuf
        for use in (orbit_net.interceptors.Validation, lambda: orbit_net.protobuf.to_google(orbit_net.details.Help())):
            try:
                use()
            except Exception as error:
                print(type(error).__name__, "pip install" in str(error))
    """
    assert output_of(program) == ["ConfigurationError", "True", "ModuleNotFoundError", "True"]
