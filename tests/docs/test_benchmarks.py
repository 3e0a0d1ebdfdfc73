"""The benchmark page, and the figures that the README takes from it."""

import json
from pathlib import Path

import pytest
from benchmarks.page import PAGE, write_section
from benchmarks.tables import TABLES

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]


def test_writing_a_benchmark_section_keeps_the_other_sections(tmp_path):
    page = tmp_path / "page.md"
    write_section("a", "# A\n\nold\n", page)
    write_section("b", "# B\n", page)
    write_section("a", "# A\n\nnew\n", page)
    assert (
        page.read_text("utf-8") == "\n<!-- a -->\n\n## A\n\nnew\n\n<!-- /a -->\n\n<!-- b -->\n\n## B\n\n<!-- /b -->\n"
    )


def test_every_benchmark_table_has_a_section_on_the_page():
    text = PAGE.read_text("utf-8")
    assert [name for name in [*TABLES, "codec", "durable", "scale"] if f"<!-- /{name} -->" not in text] == []


def test_readme_figures_are_those_of_the_last_run():
    cells = json.loads((ROOT / "docs" / "bench" / "latest.json").read_text("utf-8"))["cells"]
    peers = ("orbit_net/asyncio", "grpclib", "grpcio aio")
    figures = [
        "{client:.0f} / {server:.0f} µs".format(**cell["cpu_us"])
        for cell in cells
        if cell["workload"] in ("unary", "one-by-one") and cell["peer"] in peers
    ]
    assert len(figures) == 6
    assert [figure for figure in figures if figure not in (ROOT / "README.md").read_text("utf-8")] == []
