"""The first example of each subject takes the short path, imports few names, and passes pyright."""

import ast
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from orbit_net.cli import main
from support.node_tools import node_tool

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"^```(?:py|python)\n(?:# (\S+\.py)\n)?(.*?)^```", re.DOTALL | re.MULTILINE)
OPENINGS = ["streams", "health", "transactions", "raft"]
WHOLE_PAGES = ["tour", "embedded-node", "parts", "own-database", "web-frameworks", "actors", "web-shop"]
ELSEWHERE = {"README": "README.md", "actors": "docs/actors/index.md", "web-shop": "docs/actors/web-shop.md"}
NEED_MODELS = {"django_change.py", "orm.py"}
"""They import the reader's own modules."""


def text_of(page):
    return (ROOT / ELSEWHERE.get(page, f"docs/transports/{page}.md")).read_text("utf-8")


def files_of(page):
    """Return the named files of a page, and its first block as ``first.py``."""
    blocks = BLOCK.findall(text_of(page))
    return {"first.py": blocks[0][1]} | {name: code for name, code in blocks if name}


def imported(code):
    statements = [node for node in ast.walk(ast.parse(code)) if isinstance(node, ast.ImportFrom)]
    return [alias.name for node in statements if node.module.startswith("orbit_net") for alias in node.names]


@pytest.mark.parametrize(
    ("page", "file", "limit"),
    [
        ("tour", "node.py", 10),
        ("tour", "transfer.py", 4),
        ("README", "node.py", 1),
        ("actors", "node.py", 1),
        ("embedded-node", "first.py", 1),
        ("own-database", "bank.py", 4),
        ("web-frameworks", "bank.py", 4),
        *((page, "first.py", 4) for page in OPENINGS),
    ],
)
def test_first_example_uses_an_embedded_node_and_few_names(page, file, limit):
    names = imported(files_of(page)[file])
    assert "EmbeddedNode" in names
    assert len(names) <= limit


@pytest.mark.slow
@pytest.mark.gate
def test_first_examples_pass_pyright(tmp_path):
    pytest.importorskip("fastapi")
    pages = ["README", "pool", *OPENINGS, *WHOLE_PAGES]
    for page in pages:
        files = files_of(page)
        if page in ("tour", "embedded-node"):
            files["wallet.py"] = files_of("actors")["wallet.py"]
        (tmp_path / page).mkdir()
        for name in files.keys() - NEED_MODELS:
            (tmp_path / page / name).write_text(files[name], "utf-8")
        for name, proto in re.findall(r"```proto\n// \S*?(\w+\.proto)\n(.*?)```", text_of(page), re.DOTALL):
            (tmp_path / page / name).write_text(proto, "utf-8")
            assert main(["gen", f"--proto-path={tmp_path / page}", f"--out={tmp_path / page / 'generated'}", name]) == 0
    settings = {"executionEnvironments": [{"root": page, "extraPaths": [str(ROOT)]} for page in pages]}
    (tmp_path / "pyrightconfig.json").write_text(json.dumps(settings | {"exclude": ["**/generated"]}))
    command = [node_tool("pyright"), "--pythonpath", sys.executable]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, "0 errors" in done.stdout) == (0, True), done.stdout + done.stderr
