"""The examples of the pages on messages and on google.protobuf."""

import re
from pathlib import Path

import pytest

from orbit_net.cli import main
from support.programs import output_of

PAGES = Path(__file__).parents[2] / "docs" / "grpc"


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("page", ["messages.md", "protobuf.md"])
def test_message_examples_print_what_the_page_shows(page, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    proto, *sessions = re.findall(r"^```\w+\n(.*?)^```", (PAGES / page).read_text("utf-8"), re.DOTALL | re.MULTILINE)
    Path("shop.proto").write_text(proto, "utf-8")
    Path("examples.txt").write_text("\n".join(sessions), "utf-8")
    assert main(["gen", "--out", "generated", "shop.proto"]) == 0
    printed = output_of("import doctest; print(*doctest.testfile('examples.txt', module_relative=False))")
    assert " ".join(printed) == f"0 {''.join(sessions).count('>>>')}"
