"""``orbit-net call`` against a server of grpclib or grpcio, with reflection."""

import json
import os
import pty
import select
import subprocess
import sys

import pytest

from orbit_net.cli import main
from support.library import LIBRARY_PROTO, library
from support.patience import HANG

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


def test_a_unary_call(call):
    """The reply is shown as JSON, with what protobuf's JSON makes of times, wrappers, maps and Anys."""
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


def test_without_data(call):
    """A unary method is sent an empty message, and the dot of grpcurl will do."""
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
def test_streams(method, data, expected, call):
    """Requests are documents one after the other, and so are replies."""
    status, out, err = call(f"{LIBRARY}/{method}", "--json", "-d", data)
    assert (status, err) == (0, "")
    assert documents(out) == expected


def test_a_request_from_a_file(call, tmp_path):
    """``@FILE`` is read, with a byte order mark or without."""
    (tmp_path / "notes.json").write_text('{"text": "é"}\n' * 3, "utf-8-sig")
    status, out, _ = call(f"{LIBRARY}/Talk", "--json", "-d", f"@{tmp_path / 'notes.json'}")
    assert status == 0
    assert documents(out) == [{"text": "É"}] * 3


def test_a_failed_call(call):
    """Its details are told, whose types the server is asked for; the exit status is that of the call, plus 64."""
    status, out, err = call(f"{LIBRARY}/GetBook", "-d", '{"title": "missing"}')
    assert (status, out) == (64 + 5, "")
    assert err.startswith("ERROR:\n  Code: NotFound\n  Message: no book 'missing'\n  Details:\n  1)\t{\n")
    assert '"reason": "LOST"' in err
    assert '"secret": "x"' in err
    assert '"@error": "a.b.Unknown is not recognized; see @value for raw binary message data"' in err


def test_a_failed_call_as_json(call):
    """For scripts it is one document, on standard error too."""
    status, out, err = call(f"{LIBRARY}/GetBook", "--json", "-d", '{"title": "missing"}')
    assert (status, out) == (69, "")
    told = json.loads(err)
    assert (told["code"], told["message"], len(told["details"])) == (5, "no book 'missing'", 3)


def test_headers(call):
    """``-H`` sends them, and ``-v`` shows what came; the reply stays alone on standard output."""
    options = ["-H", "x-a: one", "-H", "X-B-bin: AAE=", "-v"]
    status, out, err = call(f"{LIBRARY}/GetBook", *options, "-d", "{}")
    assert status == 0
    json.loads(out)
    sent, received = err.split("Response headers received:")
    assert "x-a: one\nx-b-bin: AAE\n" in sent
    assert "initial: yes\npicture-bin: AP8\nx-a: one\nx-b-bin: AAE\n" in received
    assert "Response trailers received:\ntrailing: too\nSent 1 request and received 1 response\n" in received


def test_headers_for_one_of_them(call):
    """``--rpc-header`` goes with the call, and ``--reflect-header`` with the question what it looks like."""
    status, _, err = call(f"{LIBRARY}/GetBook", "-v", "--rpc-header", "x-a: 1", "--reflect-header", "x-b: 2")
    assert status == 0
    assert err.count("x-a: 1") == 2
    assert "x-b" not in err


def test_a_header_from_the_environment(call, monkeypatch):
    """``--expand-headers`` keeps a secret out of the command line; a variable that is not set is a mistake."""
    monkeypatch.setenv("TOKEN", "s3cret")
    options = ["-v", "--expand-headers", "-H", "x-a: ${TOKEN}!"]
    assert "x-a: s3cret!" in call(f"{LIBRARY}/GetBook", *options)[2]
    assert call(f"{LIBRARY}/GetBook", *options, "-H", "b: ${NO_SUCH}")[0] == 2


def test_defaults(call):
    """``--emit-defaults`` shows fields that are not set."""
    _, out, _ = call("grpc.health.v1.Health/Watch", "-d", '{"service": "a.Down"}')
    assert json.loads(out) == {"status": "NOT_SERVING"}
    _, out, _ = call(f"{LIBRARY}/AddBooks", "--emit-defaults")
    assert json.loads(out) == {"number": 0, "titles": []}


def test_the_text_format(call):
    """``--format text`` reads and writes protobuf's."""
    status, out, _ = call(f"{LIBRARY}/Talk", "--format", "text", "-d", 'text: "a"\x1etext: "b"')
    assert (status, out) == (0, 'text: "A"\ntext: "B"\n')


def test_unknown_fields_are_left_out_on_demand(call):
    """``--allow-unknown-fields`` sends the rest."""
    status, _, _ = call(f"{LIBRARY}/GetBook", "--allow-unknown-fields", "-d", '{"colour": 1}')
    assert status == 0


def test_descriptors_from_files(call, protoset):
    """``--protoset`` and ``--proto`` take the place of reflection."""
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
        ("GetBook", ["-d", "@no/such/file"], "no/such/file: No such file or directory"),
        ("GetBook", ["--protoset", "no/such/file"], "--protoset no/such/file: No such file or directory"),
        ("GetBook", ["--protoset", __file__], "is not a descriptor set"),
        ("GetBook", ["--proto", "no/such.proto"], "'no/such.proto' is no file"),
        ("GetBook", ["--max-time", "nan"], "--max-time is nan; it must be a positive number"),
        ("GetBook", ["--connect-timeout=-1"], "--connect-timeout is -1; it must be a positive number"),
        ("GetBook", ["-H", "x"], "the header 'x' has no colon"),
        ("GetBook", ["-H", "x-bin: ?"], "'?' is not base64"),
        ("GetBook", ["--format", "text", "-d", "titel: 1"], 'no field named "titel"'),
        ("AddBooks", ["-d", '{"extras": [{"@type": "a/b.C"}]}'], "there is no symbol b.C"),
    ],
)
def test_a_mistake(method, options, text, call):
    """One line says what is wrong, and where; there is no traceback and no call."""
    status, out, err = call(f"{LIBRARY}/{method}", *options)
    assert status in (1, 2)
    assert out == ""
    assert text in err


def test_a_reply_that_json_has_not(call):
    """A time beyond the year 9999 is shown by protobuf's text format."""
    status, _, err = call(f"{LIBRARY}/GetBook", "-d", '{"title": "late"}')
    assert status == 1
    assert "library.v1.Book as JSON; try --format text" in err
    status, out, _ = call(f"{LIBRARY}/GetBook", "--format=text", "-d", 'title: "late"')
    assert status == 0
    assert f"seconds: {1 << 60}" in out


@pytest.mark.slow
def test_descriptors_of_another_server(call, tmp_path):
    """A reply that does not fit them is no traceback."""
    methods = "rpc GetBook(Any) returns (Book);"
    (tmp_path / "a.proto").write_text(
        f'syntax = "proto3"; package library.v1; message Any {{}} message Book {{ Book author_name = 2; }} '
        f"service Library {{ {methods} }}"
    )
    status, _, err = call(f"{LIBRARY}/GetBook", "--proto", "a.proto", "-I", str(tmp_path))
    assert (status, err.count("\n")) == (1, 1)
    assert "not a valid library.v1.Book" in err


def test_an_unknown_service(call):
    """The nearest is named."""
    assert (
        call("library.v1.Libary/GetBook")[2]
        == f"orbit-net: there is no symbol library.v1.Libary; did you mean {LIBRARY}?\n"
    )


def test_nobody_there(call):
    """Exit status 1: there was no call."""
    status, _, err = call(f"{LIBRARY}/GetBook", target="127.0.0.1:1")
    assert status == 1
    assert "Connection refused" in err


@pytest.mark.slow
def test_replies_come_while_requests_are_typed(foreign):
    """At a terminal, each reply is shown while the input is open; the server's end is the command's."""
    master, slave = pty.openpty()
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


def test_tls(peer, protoset, certificates, capsys):
    """The options are those of grpcurl; what is wrong with a handshake is said."""
    ca, certificate, key = (str(certificates / name) for name in ("ca.crt", "server.crt", "server.key"))
    identity = ["--cert", certificate, "--key", key]
    with library(protoset, f"--peer={peer}", "--certificates", str(certificates), "--mutual") as target:
        for options, status, text in (
            (["--cacert", ca, *identity], 0, "Library"),
            (["--insecure", *identity], 0, "Library"),
            (["--cacert", ca, *identity, "--authority", "elsewhere.example"], 1, "elsewhere.example"),
            (identity, 1, "certificate"),
            (["--cacert", ca], 1, "certificate"),
            (["--cacert", "no/such/file"], 1, "'no/such/file' cannot be read"),
            (["--plaintext"], 1, ""),
            (["--plaintext", *identity], 1, "--cert is a TLS option"),
        ):
            assert main(["list", target, *options]) == status, options
            printed = capsys.readouterr()
            assert text in (printed.err if status else printed.out)
            assert "Traceback" not in printed.err
