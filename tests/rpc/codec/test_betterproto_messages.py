"""Messages from betterproto's and betterproto2's plugins mean what their own library says.

The run on Python 3.12 has the oldest dependencies, and so checks these and all other tests on betterproto2 0.9.
"""

# ruff: noqa: RUF009 - the fields of betterproto2's messages are calls

import json
import tomllib
from dataclasses import dataclass
from pathlib import Path

import betterproto2
import pytest
from packaging.requirements import Requirement

from orbit_net import message as pb
from orbit_net._rpc.codec.json import plugin_names
from orbit_net._rpc.codec.steps import drain
from orbit_net.codec import Codec, JsonCodec
from orbit_net.errors import DecodeError, EncodeError, OrbitError
from orbit_net.proto.google.protobuf import Any


@dataclass(eq=False, repr=False)
class Query(betterproto2.Message):
    token: "str" = betterproto2.field(1, "string")
    limit: "int" = betterproto2.field(2, "int64")
    name: "str | None" = betterproto2.field(3, "string", optional=True, group="key")
    email: "str | None" = betterproto2.field(4, "string", optional=True, group="key")
    exact: "bool" = betterproto2.field(5, "bool")
    score: "float" = betterproto2.field(6, "double")
    more: "list[Query]" = betterproto2.field(7, "message", repeated=True)
    offset: "int" = betterproto2.field(8, "int32")


@dataclass(eq=False, repr=False)
class Plain(betterproto2.Message):
    limit: "int" = betterproto2.field(1, "int64")
    token: "str" = betterproto2.field(2, "string")


class Derived(Plain):
    """It is no dataclass itself, so it is not compiled."""


@pb.dataclass
class Ours(pb.Message):
    token: "str" = pb.declare(1, "string")


CODECS = pytest.mark.parametrize("codec", [Codec(), JsonCodec()], ids=["binary", "json"])
MEANINGS = {
    "none": (Query(token=None, limit=None, exact=None, score=None, more=None, name="a"), Query(name="a")),
    "oneof": (Query(name="a", email="b"), Query(email="b")),
    "nested": (Query(more=[Query(token=None, limit=3)]), Query(more=[Query(limit=3)])),
    "truth": (Query(exact=2), Query(exact=True)),
    "range": (Query(offset=2**32 + 5), Query(offset=5)),
    "zero of another type": (Query(limit=0.0, token="a"), Query(token="a")),
}


@CODECS
@pytest.mark.parametrize("case", MEANINGS)
def test_message_that_betterproto2_serializes_is_sent_with_the_same_meaning(codec, case):
    sent, received = MEANINGS[case]
    assert Codec().decode(bytes(sent), Query) == received
    assert codec.decode(codec.encode(sent, Query), Query) == received


@CODECS
def test_message_that_betterproto2_rejects_too_gets_an_error_with_the_field(codec):
    with pytest.raises(EncodeError, match=r"Query\.token: expected a str"):
        codec.encode(Query(token=7), Query)


@CODECS
def test_iterator_is_refused_also_beside_a_value_that_only_betterproto_encodes(codec):
    with pytest.raises(EncodeError, match=r"Query\.more"):
        codec.encode(Query(more=iter([Query()]), offset=None), Query)


@CODECS
def test_our_own_classes_stay_strict(codec):
    with pytest.raises(EncodeError, match=r"Ours\.token: expected a str"):
        codec.encode(Ours(token=None), Ours)


def test_any_packs_what_betterproto2_serializes():
    pool = betterproto2.MessagePool()
    pool.register_message("demo", "Query", Query)
    assert Any.pack(Query(token=None, limit=1), pool).unpack(pool) == Query(limit=1)


def test_class_that_is_not_compiled_has_json_with_the_meaning_of_its_bytes():
    codec = JsonCodec()
    assert json.loads(codec.encode(Derived(limit=None, token="a"), Derived)) == {"token": "a"}
    assert codec.decode(b'{"limit": "3", "new": 1}', Derived) == Derived(limit=3)
    for invalid in (b'{"token": [1]}', b"[]"):
        with pytest.raises(DecodeError):
            codec.decode(invalid, Derived)


def test_requirement_admits_both_minor_versions_of_betterproto2():
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text("utf-8"))["project"]
    [allowed] = [one.specifier for one in map(Requirement, project["dependencies"]) if one.name == "betterproto2"]
    assert "0.9.1" in allowed
    assert "0.10.0" in allowed


@dataclass(eq=False, repr=False)
class Team(betterproto2.Message):
    user_id: "list[int]" = betterproto2.field(1, "int32", repeated=True)


class DerivedTeam(Team):
    """Its own library reads its JSON."""


@pytest.mark.parametrize("in_steps", [False, True])
@pytest.mark.parametrize(
    ("cls", "document", "expected", "warnings"),
    [
        (Team, {"userId": [1]}, [1], 0),
        (Team, {"user_id": [1]}, [1], 0),
        (Team, {"userID": [1]}, [1], 1),
        (Team, {"userID": [1] * 20_000}, [1] * 20_000, 1),
        (Team, {"userId": [1], "userID": [2]}, [1], 1),
        (Team, {"userid": "a"}, [], 0),
        (Team, {"USER_ID": "a", "user-id": "a", "members": [1]}, [], 0),
        (DerivedTeam, {"userID": [1]}, [1], 1),
        (DerivedTeam, {"userId": [1]}, [1], 0),
        (DerivedTeam, {"userid": "a"}, [], 0),
    ],
)
def test_json_name_that_a_plugins_class_lacks_is_matched_and_logged(
    cls, document, expected, warnings, in_steps, caplog
):
    plugin_names._reported.discard(cls)
    data = json.dumps(document).encode()
    for _ in range(2):
        team = drain(JsonCodec()._decode_steps(data, cls)) if in_steps else JsonCodec().decode(data, cls)
        assert team.user_id == expected
    assert caplog.text.count("under another name") == warnings


def test_generated_class_ignores_another_spelling_silently(caplog):
    assert JsonCodec().decode(b'{"TOKEN": "a"}', Ours) == Ours()
    assert not caplog.records


def test_names_are_converted_as_by_betterproto2s_plugin():
    names = {"userIDs": "user_i_ds", "sha256ID": "sha_256_id", "sha256": "sha256", "From": "from_", "a_ID": "a_ID"}
    assert {name: plugin_names.python_name(name) for name in names} == names


class Size(betterproto2.Enum):
    SMALL = 0


Size._orbit_net_closed = True


@dataclass(eq=False, repr=False)
class Shirt(betterproto2.Message):
    size: "Size | None" = betterproto2.field(1, "enum", optional=True)


@pytest.mark.parametrize(("codec", "data"), [(Codec(), b"\x08\x07"), (JsonCodec(), b'{"size": 7}')])
def test_closed_enum_of_the_first_generator_is_rejected_with_the_remedy(codec, data):
    with pytest.raises(OrbitError, match=r"Size is from orbit_net 0\.1: regenerate"):
        codec.decode(data, Shirt)
    with pytest.raises(OrbitError, match=r"Size is from orbit_net 0\.1: regenerate"):
        codec.encode(Shirt(size=Size.SMALL), Shirt)
