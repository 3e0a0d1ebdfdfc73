"""The programs of docs/examples print what their page shows. They alternate between the event loops."""

import os
import re
import shutil
import subprocess
import sys
from itertools import cycle
from pathlib import Path

import pytest

from orbit_net.cli import main
from support.pytest_run import passed

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "docs" / "examples"
EXAMPLE = re.compile(r"^```sh\npython docs/examples/([\w/.]+)\n```\n\n```text\n(.*?)^```", re.DOTALL | re.MULTILINE)
EXAMPLES = dict(EXAMPLE.findall((FOLDER / "README.md").read_text("utf-8")))
"""What each program prints."""
LOGGED = {
    "key_value_store.py": r"(default:\w+\b.*\n)+",
    "greeter/retries.py": r"(.*/greeter.Greeter/Say .*UNAVAILABLE.*\n)+",
}
"""The warnings that a program provokes: Raft nodes that lose their leader, and retries. The others log nothing."""
RUN = "anyio.run(main)"
TRIO = 'anyio.run(main, backend="trio")'
RUNS = sorted({*zip(EXAMPLES, cycle([RUN, TRIO]), strict=False), ("chat/room.py", RUN), ("chat/room.py", TRIO)})
"""The chat room runs on both loops, because they cancel its handlers differently."""


@pytest.fixture
def folder(tmp_path):
    """A copy of the examples, away from the tree: they run against the installed package."""
    return shutil.copytree(FOLDER, tmp_path / "examples")


@pytest.mark.slow
@pytest.mark.parametrize(("name", "run"), RUNS, ids={RUN: "asyncio", TRIO: "trio"}.get)
def test_example_program_prints_its_documented_output(name, run, folder):
    program = folder / name
    text = program.read_text("utf-8")
    assert RUN in text
    program.write_text(text.replace(RUN, run), "utf-8")
    env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    command = [sys.executable, "-W", "error", program]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=60, check=False, env=env)
    assert done.returncode == 0, done.stderr
    assert re.fullmatch(LOGGED.get(name, ""), done.stderr), done.stderr
    assert done.stdout == EXAMPLES[name]


@pytest.mark.slow
def test_tests_of_the_greeter_example_pass(folder):
    command = "python -m pytest -q docs/examples/greeter/test_greeter.py"
    assert f"```sh\n{command}\n```" in (FOLDER / "README.md").read_text("utf-8")
    assert passed(folder / "greeter", ["anyio"]) == 4


def test_every_example_program_is_listed_in_the_docs():
    """A program that the page does not name is not run."""
    programs = {path.relative_to(FOLDER).as_posix() for path in FOLDER.rglob("*.py") if "generated" not in path.parts}
    programs -= {"profiles/service.py", "profiles/client.py"}  # test_monitoring.py runs them
    assert programs == {*EXAMPLES, "greeter/test_greeter.py", "library/service.py"}  # tests/system/web runs the last


@pytest.mark.slow
@pytest.mark.parametrize("name", ["chat", "greeter", "library"])
def test_generated_code_of_the_examples_is_up_to_date(name, capsys):
    folder = FOLDER / name
    command = ["gen", f"--proto-path={folder}", f"--out={folder / 'generated'}", "--check"]
    assert main([*command, str(folder / f"{name}.proto")]) == 0, capsys.readouterr().err
