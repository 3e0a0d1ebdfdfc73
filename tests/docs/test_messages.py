"""The examples of the page on messages."""

import re
from pathlib import Path

import pytest

from orbit_net.cli import main
from support.programs import output_of

PAGE = Path(__file__).parents[2] / "docs" / "grpc" / "messages.md"


@pytest.mark.slow
@pytest.mark.once
def test_message_examples_print_what_the_page_shows(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    proto, *sessions = re.findall(r"^```\w+\n(.*?)^```", PAGE.read_text("utf-8"), re.DOTALL | re.MULTILINE)
    Path("shop.proto").write_text(proto, "utf-8")
    Path("examples.txt").write_text("\n".join(sessions), "utf-8")
    assert main(["gen", "--out", "generated", "shop.proto"]) == 0
    printed = output_of("import doctest; print(*doctest.testfile('examples.txt', module_relative=False))")
    assert " ".join(printed) == f"0 {''.join(sessions).count('>>>')}"
