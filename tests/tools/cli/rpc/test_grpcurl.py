"""The commands beside grpcurl, where it is installed: the same arguments give the same output and exit status."""

import os
import shutil
import subprocess

import pytest

from orbit_net.cli import main

GRPCURL = os.environ.get("GRPCURL") or shutil.which("grpcurl")

pytestmark = [
    pytest.mark.once,
    pytest.mark.skipif(GRPCURL is None, reason="grpcurl is not installed"),
    pytest.mark.slow,
]

LIBRARY = "library.v1.Library"
LOCAL_ERRORS = {
    ("GetBook", '{"titel": "T"}'): "titel",
    ("GetBook", '{"title": "T"'): "JSON",
    ("GetBook", "{}{}"): "one request",
    ("GetBok", "{}"): "GetBok",
}
"""The cause in each error that the command words itself. A server's status is printed as by grpcurl."""


def beside(capsys, before, target, words, command=()):
    """Run both with the same options: ours take those with one dash as well."""
    theirs = subprocess.run([GRPCURL, *before, *target, *words], capture_output=True, text=True, check=False)
    status = main([*command, *before, *target, *(word for word in words if word not in command)])
    printed = capsys.readouterr()
    assert (status, printed.out) == (theirs.returncode, theirs.stdout)
    return printed.err, theirs.stderr


@pytest.mark.parametrize(
    "words",
    [
        ["list"],
        ["list", LIBRARY],
        ["list", "library.v1.Nothing"],
        ["describe"],
        ["describe", LIBRARY],
        ["describe", "library.v1.Book"],
        ["describe", "library.v1.Book.Genre"],
        ["describe", "library.v1.Book.title"],
        ["describe", "library.v1.Nothing"],
    ],
    ids=" ".join,
)
def test_list_and_describe_print_the_same_as_grpcurl(words, foreign, protoset, capsys):
    beside(capsys, ["-plaintext"], [foreign], words, words[:1])
    if len(words) > 1 or words == ["list"]:  # several services come in another order
        beside(capsys, ["-protoset", str(protoset)], [], words, words[:1])


def test_message_template_is_the_same_as_grpcurls(foreign, capsys):
    words = ["describe", "library.v1.Note"]
    beside(capsys, ["-plaintext", "-msg-template"], [foreign], words, words[:1])


@pytest.mark.parametrize(
    ("method", "data", "options"),
    [
        ("GetBook", '{"title": "T"}', []),
        ("GetBook", '{"title": "missing"}', []),
        ("GetBook", '{"titel": "T"}', []),
        ("GetBook", '{"title": "T"', []),
        ("GetBook", "{}{}", []),
        ("GetBok", "{}", []),
        ("ListBooks", '{"number": 2}', []),
        ("AddBooks", '{"title": "a"} {"title": "b"}', ["-emit-defaults"]),
        ("AddBooks", "", ["-emit-defaults"]),
        ("Talk", '{"text": "a"}\n{"text": "b"}', []),
        ("Talk", '{"text": "a"}{"text": "bye"}{"text": "b"}', ["-max-time", "60"]),
    ],
)
def test_call_command_has_the_output_and_exit_status_of_grpcurl(method, data, options, foreign, capsys):
    ours, theirs = beside(capsys, ["-plaintext", *options, "-d", data], [foreign], [f"{LIBRARY}/{method}"], ["call"])
    if cause := LOCAL_ERRORS.get((method, data)):
        assert cause in ours
    else:
        assert ours.partition("Details")[0] == theirs.partition("Details")[0]
