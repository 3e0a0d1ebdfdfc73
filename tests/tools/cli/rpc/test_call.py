"""``orbit-net call`` against servers of grpclib, grpcio and orbit_net, with reflection."""

import json
import os
import re
import select
import subprocess
import sys

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpclib.const import Cardinality, Handler

from orbit_net import sync
from orbit_net._tools.cli.connection import WireCodec
from orbit_net.cli import main
from orbit_net.reflection import Reflection
from orbit_net.server import Service
from support.library import LIBRARY_PROTO, library
from support.timeouts import HANG

LIBRARY = "library.v1.Library"


@pytest.fixture
def call(foreign, capsys):
    """Run ``call``, and give the exit status and what was printed."""

    def run(method, *options, target=foreign):
        status = main(["call", "--plaintext", target, method, *options])
        printed = capsys.readouterr()
        assert "Traceback" not in printed.err
        return status, printed.out, printed.err

    return run


def documents(text):
    """Return what lines of JSON hold."""
    return [json.loads(line) for line in text.splitlines()]


def test_call_command_prints_a_unary_response_as_protojson(call):
    status, out, err = call(f"{LIBRARY}/GetBook", "-d", '{"title": "T"}')
    assert (status, err) == (0, "")
    assert json.loads(out) == {
        "title": "T",
        "authorName": "Ada",
        "isbn": "9007199254740993",
        "genre": "NOVEL",
        "tags": ["a", "b"],
        "copies": {"first": {"damaged": True}},
        "published": "2001-02-03T04:05:06.700Z",
        "loan": "90s",
        "subtitle": "or not",
        "shelf": 3,
        "picture": "AAE=",
        "extras": [{"@type": "type.googleapis.com/library.v1.Note", "text": "é"}],
    }


def test_call_command_without_data_sends_an_empty_message(call):
    status, out, _ = call(f"{LIBRARY}.GetBook", "--json")
    assert status == 0
    assert "title" not in json.loads(out)
    assert out.count("\n") == 1


@pytest.mark.parametrize(
    ("method", "data", "expected"),
    [
        ("ListBooks", '{"number": 2}', [{"title": "Volume 0"}, {"title": "Volume 1"}]),
        ("AddBooks", '{"title": "a"}{"title": "b"}\n{"title":\n"c"}', [{"number": 3, "titles": ["a", "b", "c"]}]),
        ("AddBooks", "", [{}]),
        ("Talk", '{"text": "}{"}\n{"text": "\\"b"}', [{"text": "}{"}, {"text": '"B'}]),
    ],
)
def test_call_command_streams_consecutive_json_documents(method, data, expected, call):
    status, out, err = call(f"{LIBRARY}/{method}", "--json", "-d", data)
    assert (status, err) == (0, "")
    assert documents(out) == expected


def test_call_command_reads_requests_from_a_file_with_a_bom(call, tmp_path):
    (tmp_path / "notes.json").write_text('{"text": "é"}\n' * 3, "utf-8-sig")
    status, out, _ = call(f"{LIBRARY}/Talk", "--json", "-d", f"@{tmp_path / 'notes.json'}")
    assert status == 0
    assert documents(out) == [{"text": "É"}] * 3


def test_failed_call_prints_its_details_and_exits_with_64_plus_the_code(call):
    status, out, err = call(f"{LIBRARY}/GetBook", "-d", '{"title": "missing"}')
    assert (status, out) == (64 + 5, "")
    assert err.startswith("ERROR:\n  Code: NotFound\n  Message: no book 'missing'\n  Details:\n  1)\t{\n")
    assert '"reason": "LOST"' in err
    assert '"secret": "x"' in err
    assert '"@error": "a.b.Unknown is not recognized; see @value for raw binary message data"' in err


def test_failed_call_with_json_prints_one_document_on_stderr(call):
    status, out, err = call(f"{LIBRARY}/GetBook", "--json", "-d", '{"title": "missing"}')
    assert (status, out) == (69, "")
    told = json.loads(err)
    assert (told["code"], told["message"], len(told["details"])) == (5, "no book 'missing'", 3)


def test_verbose_call_prints_sent_and_received_metadata_on_stderr(call):
    options = ["-H", "x-a: one", "-H", "X-B-bin: AAE=", "-v"]
    status, out, err = call(f"{LIBRARY}/GetBook", *options, "-d", "{}")
    assert status == 0
    json.loads(out)
    sent, received = err.split("Response headers received:")
    assert "x-a: one\nx-b-bin: AAE\n" in sent
    assert "initial: yes\npicture-bin: AP8\nx-a: one\nx-b-bin: AAE\n" in received
    assert "Response trailers received:\ntrailing: too\nSent 1 request and received 1 response\n" in received


def test_call_sends_rpc_headers_but_not_reflection_headers(call):
    status, _, err = call(f"{LIBRARY}/GetBook", "-v", "--rpc-header", "x-a: 1", "--reflect-header", "x-b: 2")
    assert status == 0
    assert err.count("x-a: 1") == 2
    assert "x-b" not in err


def test_call_command_expand_headers_substitutes_variables_and_rejects_unset_ones(call, monkeypatch):
    monkeypatch.setenv("TOKEN", "s3cret")
    options = ["-v", "--expand-headers", "-H", "x-a: ${TOKEN}!"]
    assert "x-a: s3cret!" in call(f"{LIBRARY}/GetBook", *options)[2]
    assert call(f"{LIBRARY}/GetBook", *options, "-H", "b: ${NO_SUCH}")[0] == 2


def test_call_command_emit_defaults_prints_unset_fields(call):
    _, out, _ = call("grpc.health.v1.Health/Watch", "-d", '{"service": "a.Down"}')
    assert json.loads(out) == {"status": "NOT_SERVING"}
    _, out, _ = call(f"{LIBRARY}/AddBooks", "--emit-defaults")
    assert json.loads(out) == {"number": 0, "titles": []}


def test_call_command_reads_and_writes_protobuf_text_format(call):
    status, out, _ = call(f"{LIBRARY}/Talk", "--format", "text", "-d", 'text: "a"\x1etext: "b"')
    assert (status, out) == (0, 'text: "A"\ntext: "B"\n')


def test_allow_unknown_fields_accepts_a_request_with_unknown_fields(call):
    status, _, _ = call(f"{LIBRARY}/GetBook", "--allow-unknown-fields", "-d", '{"colour": 1}')
    assert status == 0


def test_call_command_takes_descriptors_from_protoset_or_proto_files(call, protoset):
    for options in (["--protoset", str(protoset)], ["--proto", "library.proto", "-I", str(LIBRARY_PROTO.parent)]):
        status, out, err = call(f"{LIBRARY}/ListBooks", *options, "--json", "-d", '{"number": 1}')
        assert (status, out, err) == (0, '{"title": "Volume 0"}\n', "")


@pytest.mark.parametrize(
    ("method", "options", "text"),
    [
        (
            "GetBook",
            ["-d", '{"titel": 1}'],
            "line 1, column 2: library.v1.GetBookRequest has no field 'titel'; did you",
        ),
        ("GetBook", ["-d", '{\n "title": 1}'], "line 2, column 2: Failed to parse title field"),
        (
            "Talk",
            ["-d", '{"text": "a"}\n  {"text" "b"}'],
            "line 2, column 11: invalid JSON: Expecting ':' delimiter",
        ),
        ("GetBook", ["-d", '{"title": "a"'], "line 1, column 14: invalid JSON"),
        ("GetBook", ["-d", "{}{}"], "library.v1.Library.GetBook takes one request, but 2"),
        ("GetBok", [], "library.v1.Library has no method GetBok; did you mean GetBook?"),
        ("GetBook", ["-d", "@no-such-file"], "no-such-file: No such file or directory"),
        ("GetBook", ["--protoset", "no-such-file"], "--protoset no-such-file: No such file or directory"),
        ("GetBook", ["--protoset", __file__], "is not a descriptor set"),
        ("GetBook", ["--proto", "no/such.proto"], "'no/such.proto' is no file"),
        ("GetBook", ["--max-time", "nan"], "--max-time is nan"),
        ("GetBook", ["--connect-timeout=-1"], "--connect-timeout is -1"),
        ("GetBook", ["-H", "x"], "the header 'x' has no colon"),
        ("GetBook", ["-H", "x-bin: ?"], "'?' is not base64"),
        ("GetBook", ["--format", "text", "-d", "titel: 1"], 'no field named "titel"'),
        ("AddBooks", ["-d", '{"extras": [{"@type": "a/b.C"}]}'], "there is no symbol b.C"),
    ],
)
def test_call_command_reports_invalid_input_without_a_traceback(method, options, text, call):
    status, out, err = call(f"{LIBRARY}/{method}", *options)
    assert status in (1, 2)
    assert out == ""
    assert text in err


def test_response_without_a_json_form_suggests_the_text_format(call):
    status, _, err = call(f"{LIBRARY}/GetBook", "-d", '{"title": "late"}')
    assert status == 1
    assert "library.v1.Book as JSON; try --format text" in err
    status, out, _ = call(f"{LIBRARY}/GetBook", "--format=text", "-d", 'title: "late"')
    assert status == 0
    assert f"seconds: {1 << 60}" in out


@pytest.mark.slow
def test_response_that_does_not_match_the_descriptors_gives_one_error_line(call, tmp_path):
    methods = "rpc GetBook(Any) returns (Book);"
    (tmp_path / "a.proto").write_text(
        f'syntax = "proto3"; package library.v1; message Any {{}} message Book {{ Book author_name = 2; }} '
        f"service Library {{ {methods} }}"
    )
    status, _, err = call(f"{LIBRARY}/GetBook", "--proto", "a.proto", "-I", str(tmp_path))
    assert (status, err.count("\n")) == (1, 1)
    assert "not a valid library.v1.Book" in err


def test_call_to_an_unknown_service_suggests_the_closest_name(call):
    assert re.fullmatch(rf"orbit-net: .*library.v1.Libary.*{LIBRARY}.*\n", call("library.v1.Libary/GetBook")[2])


def test_call_command_exits_1_when_the_connection_is_refused(call):
    status, _, err = call(f"{LIBRARY}/GetBook", target="127.0.0.1:1")
    assert status == 1
    assert "Connection refused" in err


@pytest.mark.slow
@pytest.mark.release
def test_call_command_prints_responses_while_stdin_is_still_open(foreign):
    master, slave = os.openpty()
    program = "import sys; from orbit_net.cli import main; sys.exit(main())"
    command = [sys.executable, "-c", program, "call", "--plaintext", "--json", foreign, f"{LIBRARY}/Talk", "-d", "-"]
    with subprocess.Popen(command, stdin=slave, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        os.close(slave)
        for text in ("one", "two", "bye"):
            os.write(master, json.dumps({"text": text}).encode() + b"\n")
            assert select.select([process.stdout], [], [], HANG)[0]
            assert json.loads(process.stdout.readline()) == {"text": text.upper()}
        assert process.wait(HANG) == 0
        assert process.stderr.read() == b""
    os.close(master)


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    """A folder with an authority, and a server's certificate that is good for clients, too."""
    from support.certificates import Site

    folder = tmp_path_factory.mktemp("tls")
    site = Site(folder)
    site.server.write(folder, "server")
    return folder


def test_cli_tls_options_connect_or_explain_the_failure(peer, protoset, certificates, capsys):
    ca, certificate, key = (str(certificates / name) for name in ("ca.crt", "server.crt", "server.key"))
    identity = ["--cert", certificate, "--key", key]
    with library(protoset, f"--peer={peer}", "--certificates", str(certificates), "--mutual") as target:
        for options, status, text in (
            (["--cacert", ca, *identity], 0, "Library"),
            (["--insecure", *identity], 0, "Library"),
            (["--cacert", ca, *identity, "--authority", "elsewhere.example"], 1, "elsewhere.example"),
            (identity, 1, "certificate"),
            (["--cacert", ca], 1, "certificate"),
            (["--cacert", "no-such-file"], 1, "'no-such-file' cannot be read"),
            (["--plaintext"], 1, ""),
            (["--plaintext", *identity], 1, "--cert is a TLS option"),
        ):
            assert main(["list", target, *options]) == status, options
            printed = capsys.readouterr()
            assert text in (printed.err if status else printed.out)
            assert "Traceback" not in printed.err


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
def test_call_command_makes_all_four_rpc_kinds_to_our_server(method, data, expected, target, capsys):
    assert main(["call", "--plaintext", "--json", target, f"{LIBRARY}/{method}", "-d", data]) == 0
    printed = capsys.readouterr()
    assert printed.err == ""
    assert [json.loads(line) for line in printed.out.splitlines()] == expected


def test_list_and_describe_show_our_servers_methods_and_comments(target, capsys):
    assert main(["list", "--plaintext", target, LIBRARY]) == 0
    assert f"{LIBRARY}.Talk\n" in capsys.readouterr().out
    assert main(["describe", "--plaintext", target, LIBRARY]) == 0
    assert "// Finds one book by its title." in capsys.readouterr().out
