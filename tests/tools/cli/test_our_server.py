"""The commands against a server of ours: all four kinds of call, by its own reflection."""

import json

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpclib.const import Cardinality, Handler

from orbit_net import sync
from orbit_net._tools.cli.wire_codec import WireCodec
from orbit_net.cli import main
from orbit_net.reflection import Reflection
from orbit_net.server import Service

LIBRARY = "library.v1.Library"


class Library(Service):
    """Answers with what it gets: the first field of all its messages is a text."""

    async def get_book(self, request):
        return request

    async def list_books(self, request):
        yield request
        yield request

    async def add_books(self, requests):
        return b"\x08%c" % len([request async for request in requests])

    async def talk(self, requests):
        async for request in requests:
            yield request

    def __mapping__(self):
        methods = {
            "GetBook": (self._unary_unary(self.get_book), Cardinality.UNARY_UNARY),
            "ListBooks": (self._unary_stream(self.list_books), Cardinality.UNARY_STREAM),
            "AddBooks": (self._stream_unary(self.add_books), Cardinality.STREAM_UNARY),
            "Talk": (self._stream_stream(self.talk), Cardinality.STREAM_STREAM),
        }
        return {f"/{LIBRARY}/{name}": Handler(*method, bytes, bytes) for name, method in methods.items()}


@pytest.fixture(scope="module")
def target(protoset_of):
    """The target of that server."""
    protoset = FileDescriptorSet.FromString(protoset_of("grpclib").read_bytes())
    files = [file.SerializeToString() for file in protoset.file]
    services = [Library()]
    with sync.Server([*services, Reflection(services, files=files)], codec=WireCodec()) as server:
        [target] = server.listen("127.0.0.1:0")
        yield target


@pytest.mark.parametrize(
    ("method", "data", "expected"),
    [
        ("GetBook", '{"title": "T"}', [{"title": "T"}]),
        ("ListBooks", '{"author": "A"}', [{"title": "A"}] * 2),
        ("AddBooks", '{"title": "a"}' * 3, [{"number": 3}]),
        ("Talk", '{"text": "a"} {"text": "b"}', [{"text": "a"}, {"text": "b"}]),
    ],
)
def test_all_four_kinds(method, data, expected, target, capsys):
    """Each works as with anybody's server."""
    assert main(["call", "--plaintext", "--json", target, f"{LIBRARY}/{method}", "-d", data]) == 0
    printed = capsys.readouterr()
    assert printed.err == ""
    assert [json.loads(line) for line in printed.out.splitlines()] == expected


def test_it_tells_of_itself(target, capsys):
    """With comments: our reflection keeps what it was given."""
    assert main(["list", "--plaintext", target, LIBRARY]) == 0
    assert f"{LIBRARY}.Talk\n" in capsys.readouterr().out
    assert main(["describe", "--plaintext", target, LIBRARY]) == 0
    assert "// Finds one book by its title." in capsys.readouterr().out
