"""The examples of the page on messages. Each of its two parts has its own proto."""

import re
from pathlib import Path

import pytest

from orbit_net.cli import main
from support.programs import output_of

PAGE = (Path(__file__).parents[2] / "docs" / "grpc" / "messages.md").read_text("utf-8")
PARTS = PAGE.split("\n## Options, field masks and google.protobuf\n")


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("part", PARTS, ids=["messages", "protobuf"])
def test_message_examples_print_what_the_page_shows(part, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    proto, *sessions = re.findall(r"^```\w+\n(.*?)^```", part, re.DOTALL | re.MULTILINE)
    Path("shop.proto").write_text(proto, "utf-8")
    Path("examples.txt").write_text("\n".join(sessions), "utf-8")
    assert main(["gen", "--out", "generated", "shop.proto"]) == 0
    printed = output_of("import doctest; print(*doctest.testfile('examples.txt', module_relative=False))")
    assert " ".join(printed) == f"0 {''.join(sessions).count('>>>')}"
