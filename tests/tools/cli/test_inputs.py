"""Unusual requests, replies, files and output encodings."""

import io
import json
import re
import sys

import pytest
from anyio.from_thread import start_blocking_portal
from grpclib.const import Cardinality, Handler

from orbit_net._tools.cli.schema.requests import open_input
from orbit_net.cli import main
from orbit_net.compiler.frontend.wire import delimited
from orbit_net.server import Server, Service, current_call
from orbit_net.status import Status
from support.echo import RawCodec

PROTO = """syntax = "proto3"; package e;
import "google/protobuf/any.proto"; import "google/protobuf/struct.proto";
// Größe
message M { string name = 1; google.protobuf.Struct doc = 2; map<string, string> labels = 3;
  google.protobuf.Any any = 4; M inner = 5; }
service E { rpc Echo(M) returns (M); rpc Fail(M) returns (M); rpc Deep(M) returns (M); }
"""


class Replies(Service):
    async def echo(self, request):
        return request

    async def fail(self, request):
        current_call().abort(Status.NOT_FOUND, "first\nforged")

    async def deep(self, request):
        for _ in range(1_200):
            request = delimited(4, delimited(1, b"t/e.M") + delimited(2, request))
        return request

    def __mapping__(self):
        return {
            f"/e.E/{method.__name__.title()}": Handler(self._unary_unary(method), Cardinality.UNARY_UNARY, bytes, bytes)
            for method in (self.echo, self.fail, self.deep)
        }


@pytest.fixture(scope="module")
def options(tmp_path_factory):
    """The arguments that select a server of :class:`Replies` and its proto file."""
    proto = tmp_path_factory.mktemp("protos") / "e.proto"
    proto.write_text(PROTO, "utf-8")
    server = Server([Replies()], codec=RawCodec())
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(server):
        yield [f"-I{proto.parent}", "--proto=e.proto", "--plaintext", *portal.call(server.listen, "127.0.0.1:0")]


def redirect(monkeypatch, encoding):
    """Replace standard output by a stream in ``encoding``, and return its bytes."""
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding, write_through=True))
    return sys.stdout.buffer


@pytest.mark.slow
@pytest.mark.parametrize("field", ["doc", "labels"])
@pytest.mark.parametrize("name", ["Person", "https://schema.org/Person", "e.E"])
def test_call_command_treats_a_json_type_key_outside_protobuf_any_as_an_ordinary_key(field, name, options, capsys):
    request = {field: {"@type": name}}
    assert main(["call", *options, "e.E/Echo", "-d", json.dumps(request)]) == 0
    assert json.loads(capsys.readouterr().out) == request


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["e.E/Echo", "-d", '{"any": {"@type": "t/e.E"}}'], "e.E is a service, not a message"),
        (["e.E/Echo", "-d", '{"any": {"@type": "t/e.Nothing"}}'], "e.Nothing"),
        (["e.E/Echo", "-d", '{"inner":' * 2_000 + "{}" + "}" * 2_000], "the request"),
        (["e.E/Echo", "--format=text", "-d", "inner {" * 2_000 + "}" * 2_000], "the request"),
        (["e.E/Echo", "-d", '{"name": "\udcff"}'], "neither in the locale's encoding nor in UTF-8"),
        (["e.E/Deep"], "nested more than 100 deep"),
    ],
    ids=["service as type", "unknown type", "deep JSON", "deep text", "undecodable", "deep reply"],
)
def test_call_command_reports_an_invalid_request_or_response_in_one_line(arguments, error, options, capsys):
    assert main(["call", *options, *arguments]) in (1, 2)
    [line] = capsys.readouterr().err.splitlines()
    assert error in line


def test_the_lines_of_a_status_message_are_indented(options, capsys):
    assert main(["call", *options, "e.E/Fail"]) == 69
    assert capsys.readouterr().err.endswith("  Message: first\n    forged\n")


@pytest.mark.parametrize("encoding", ["ascii", "cp1252"])
def test_a_reply_is_printed_in_utf8_in_any_locale(encoding, options, monkeypatch):
    output = redirect(monkeypatch, encoding)
    assert main(["call", *options, "e.E/Echo", "--json", "-d", '{"name": "Zoë 文 😀 …"}']) == 0
    assert "Zoë 文 😀 …" in output.getvalue().decode()


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["ascii", "cp1252"])
def test_bench_command_prints_its_histogram_with_any_stdout_encoding(encoding, options, monkeypatch):
    output = redirect(monkeypatch, encoding)
    assert main(["bench", *options, "e.E/Echo", "-n", "20"]) == 0
    assert re.search("≤ .*█", output.getvalue().decode())


def test_a_command_runs_without_standard_output(options, monkeypatch):
    monkeypatch.setattr(sys, "stdout", None)  # as under pythonw
    assert main(["call", *options, "e.E/Echo", "-d", '{"name": "Zoë"}']) == 0
    sys.stdout.close()


@pytest.mark.parametrize(("encoding", "comment"), [("utf-8-sig", "Größe"), ("latin-1", "Gr\ufffd\ufffde")])
def test_describe_reads_a_proto_file_with_a_bom_or_invalid_comments(encoding, comment, tmp_path, capsys):
    (tmp_path / "e.proto").write_text(PROTO, encoding)
    assert main(["describe", f"-I{tmp_path}", "--proto=e.proto", "e.M"]) == 0
    assert f"// {comment}" in capsys.readouterr().out


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_request_file_in_utf16_is_rejected_with_its_name_and_the_remedy(encoding, options, tmp_path, capsys):
    (tmp_path / "request.json").write_text('\ufeff{"name": "Zoë"}', encoding)
    assert main(["call", *options, "e.E/Echo", "-d", f"@{tmp_path / 'request.json'}"]) == 1
    assert re.search(r"request\.json is not UTF-8 .*save it as UTF-8", capsys.readouterr().err)


@pytest.mark.anyio
@pytest.mark.parametrize("size", [1, 3, 100])
async def test_input_with_a_bom_is_decoded_in_chunks_of_any_size(tmp_path, monkeypatch, size):
    monkeypatch.setattr("orbit_net._tools.cli.schema.requests._PIECE", size)
    (tmp_path / "input").write_text('["é😀"]', encoding="utf-8-sig")
    assert "".join([text async for text in open_input(f"@{tmp_path / 'input'}")]) == '["é😀"]'
