"""What is asked of a source of descriptors, and what is made of incomplete ones."""

import pytest
from google.protobuf.any_pb2 import Any
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from orbit_net._tools.cli.failure import Failure
from orbit_net._tools.cli.schema import Schema
from orbit_net._tools.cli.schema.any_values import reveal
from orbit_net._tools.cli.schema.files import DescriptorFiles

pytestmark = pytest.mark.anyio


class Counted(DescriptorFiles):
    """Notes the questions."""

    def __init__(self, *files):
        super().__init__(file.SerializeToString() for file in files)
        self.asked = []

    async def files_of(self, symbol):
        self.asked.append(symbol)
        return await super().files_of(symbol)


def file(name, *imports, field=None):
    """Return a file ``NAME.proto`` with a message ``NAME.M`` that has a field of a type."""
    made = FileDescriptorProto(name=f"{name}.proto", package=name, syntax="proto3", dependency=imports)
    message = made.message_type.add(name="M")
    if field:
        message.field.add(name="f", number=1, label=1, type=11, type_name=field)
    return made


async def test_a_source_is_asked_once():
    """Also for what it does not have: each reply of a stream may have the same unknown Any."""
    source = Counted(file("a"))
    schema = Schema(source)
    value = Any(type_url="x/a.b.Unknown", value=b"?")
    for _ in range(3):
        assert await schema.find("a.M") is not None
        await reveal(schema, Any.FromString(value.SerializeToString()))
    assert source.asked[:4] == ["a.M", "a.b.Unknown", "a.b", "a"]
    assert len(source.asked) == len(set(source.asked))


async def test_an_import_that_nobody_has():
    """It is mostly one for options: what needs nothing of it works."""
    schema = Schema(Counted(file("a", "validate/validate.proto")))
    assert (await schema.message_class("a.M")).DESCRIPTOR.full_name == "a.M"


async def test_an_import_that_is_needed():
    """The error names the type that is missing, the second time as well."""
    schema = Schema(Counted(file("a", "b.proto", field=".b.M")))
    for _ in range(2):
        with pytest.raises(Failure, match=r"the descriptors of a\.proto cannot be used: .*\.b\.M"):
            await schema.message_class("a.M")


async def test_what_everybody_has():
    """A server need not tell what a Timestamp is."""
    schema = Schema(Counted(file("a", "google/protobuf/timestamp.proto", field=".google.protobuf.Timestamp")))
    message = (await schema.message_class("a.M"))()
    message.f.FromJsonString("2001-01-01T00:00:00Z")
    assert (await schema.find("google.rpc.ErrorInfo")).kind == "a message"
