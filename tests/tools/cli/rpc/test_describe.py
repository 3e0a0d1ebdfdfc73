"""``orbit-net list`` and ``orbit-net describe``."""

import json
import re

import pytest

from orbit_net.cli import main
from support.library import LIBRARY_PROTO

BOOK = """\
library.v1.Book is a message:
// What stands on a shelf.
// Or lies there.
message Book {
  string title = 1;
  string author_name = 2;
  int64 isbn = 3;
  .library.v1.Book.Genre genre = 4;
  repeated string tags = 5;
  map<string, .library.v1.Book.Copy> copies = 6;
  .google.protobuf.Timestamp published = 7;
  .google.protobuf.Duration loan = 8;
  .google.protobuf.StringValue subtitle = 9;
  oneof place {
    // The number of the shelf.
    int32 shelf = 10;
    string reader = 11;
  }
  optional bool rare = 12 [deprecated = true];
  repeated .google.protobuf.Any extras = 13;
  bytes cover = 14 [json_name = "picture"];
  double weight = 15;
  // One of several.
  message Copy {
    bool damaged = 1;
  }
  enum Genre {
    option allow_alias = true;
    GENRE_UNKNOWN = 0;
    FICTION = 1;
    // Invented.
    NOVEL = 1;
    SCIENCE = 2 [deprecated = true];
  }
  reserved 20, 22 to 30;
  reserved "cost", "price";
}
"""
"""As grpcurl shows it."""


def printed_by(capsys, *arguments, status=0):
    """Run ``orbit-net`` and return its output, which is on standard error if it fails."""
    assert main(arguments) == status
    printed = capsys.readouterr()
    assert (printed.out if status else printed.err) == ""
    return printed.err if status else printed.out


def test_list_command_prints_services_or_the_methods_of_one(foreign, capsys):
    services = ["grpc.health.v1.Health", "grpc.reflection.v1alpha.ServerReflection", "library.v1.Library"]
    assert printed_by(capsys, "list", "--plaintext", foreign).splitlines() == services
    assert json.loads(printed_by(capsys, "list", "--plaintext", foreign, "--json")) == services
    methods = [f"library.v1.Library.{name}" for name in ("AddBooks", "GetBook", "ListBooks", "Talk")]
    assert printed_by(capsys, "list", "--plaintext", foreign, "library.v1.Library").splitlines() == methods


@pytest.mark.slow
def test_list_and_describe_work_from_files_without_a_server(protoset, capsys):
    assert printed_by(capsys, "list", "--protoset", str(protoset)) == "grpc.health.v1.Health\nlibrary.v1.Library\n"
    assert printed_by(capsys, "describe", "--protoset", str(protoset), "library.v1.Book") == BOOK
    assert (
        printed_by(
            capsys, "describe", "--proto", LIBRARY_PROTO.name, "-I", str(LIBRARY_PROTO.parent), "library.v1.Book"
        )
        == BOOK
    )


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("library.v1.Book.title", "a field:\nstring title = 1;\n"),
        ("library.v1.Book.place", "a one-of:\noneof place {\n  int32 shelf = 10;\n  string reader = 11;\n}\n"),
        ("library.v1.Book.NOVEL", "an enum value:\nNOVEL = 1;\n"),
        (
            "library.v1.Library.GetBook",
            "a method:\nrpc GetBook ( .library.v1.GetBookRequest ) returns ( .library.v1.Book );\n",
        ),
    ],
)
def test_describe_prints_fields_oneofs_enum_values_and_methods(name, text, foreign, capsys):
    assert printed_by(capsys, "describe", "--plaintext", foreign, name) == f"{name} is {text}"


def test_message_template_is_json_that_the_call_command_accepts(foreign, capsys):
    shown = printed_by(capsys, "describe", "--plaintext", foreign, "--json", "--msg-template", "library.v1.Book")
    template = json.loads(shown)["template"]
    assert template == {
        "title": "",
        "authorName": "",
        "isbn": "0",
        "genre": "GENRE_UNKNOWN",
        "tags": [""],
        "picture": "",
        "copies": {"": {"damaged": False}},
        "published": "1970-01-01T00:00:00Z",
        "loan": "0s",
        "subtitle": "",
        "extras": [{"@type": "type.googleapis.com/google.protobuf.Empty"}],
        "weight": 0,
    }
    sent = ["-d", json.dumps(template), "--json"]
    assert json.loads(printed_by(capsys, "call", "--plaintext", foreign, "library.v1.Library/AddBooks", *sent)) == {
        "number": 1,
        "titles": [""],
    }
    text = printed_by(capsys, "describe", "--plaintext", foreign, "--msg-template", "library.v1.Note")
    assert text.endswith('\nMessage template:\n{\n  "text": ""\n}\n')


def test_describe_with_json_prints_one_line_per_service(foreign, capsys):
    shown = printed_by(capsys, "describe", "--plaintext", foreign, "--json").splitlines()
    assert [json.loads(line)["kind"] for line in shown] == ["service"] * 3


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["list"], "specify a server"),
        (["list", "a", "b", "c"], "unexpected extra argument"),
        (["list", "--proto", "a", "--protoset", "b"], "exclude each other"),
    ],
)
def test_list_command_exits_2_on_invalid_arguments(arguments, text, capsys):
    assert text in printed_by(capsys, *arguments, status=2)


def test_unknown_symbol_gets_a_suggestion_and_wrong_kind_an_explanation(foreign, capsys):
    text = printed_by(capsys, "describe", "--plaintext", foreign, "library.v1.Nope", status=1)
    assert re.fullmatch(r"orbit-net: .*library.v1.Nope.*library.v1.Note.*\n", text)
    assert "is a message, not a service" in printed_by(
        capsys, "list", "--plaintext", foreign, "library.v1.Note", status=1
    )
