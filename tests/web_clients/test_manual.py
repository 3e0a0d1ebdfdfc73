"""The built manual in Chromium. ``make manual-layout`` builds it first."""

import json
import os
from pathlib import Path

import pytest

from support.web_clients import PACKAGES, program, run

pytestmark = pytest.mark.slow

SITE = Path(__file__).parents[2] / "site"


def test_no_table_or_code_block_is_cut_off_on_a_laptop():
    pages = sorted(SITE.rglob("*.html"))
    assert pages, "run make docs"
    chromium = program(os.environ.get("CHROMIUM", "chromium"), "chromium-browser", "google-chrome")
    environment = {**os.environ, "NODE_PATH": str(PACKAGES / "node_modules")}
    output = run(program("node"), Path(__file__).with_name("manual.cjs"), chromium, *pages, env=environment)
    assert json.loads(output) == {}
