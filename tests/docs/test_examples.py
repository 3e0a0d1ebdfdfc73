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
from support.pytest_run import run_pytest

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "docs" / "examples"
EXAMPLE = re.compile(r"^```sh\npython docs/examples/([\w/.]+)\n```\n\n```text\n(.*?)^```", re.DOTALL | re.MULTILINE)
EXAMPLES = dict(EXAMPLE.findall((FOLDER / "README.md").read_text("utf-8")))
"""What each program prints."""
LOGGED = {
    "key_value_store.py": r"(default:\w+\b.*\n)*",
    "greeter/retries.py": r"(.*/greeter.Greeter/Say .*UNAVAILABLE.*\n)+",
}
"""The warnings that a program provokes: Raft nodes that lose their leader, and retries. The others log nothing."""
PLUGINS = ["-p", "orbit_net.testing.pytest", "-p", "anyio", "-p", "no:cacheprovider"]
RUN = "anyio.run(main)"
TRIO = 'anyio.run(main, backend="trio")'
RUNS = sorted({*zip(EXAMPLES, cycle([RUN, TRIO]), strict=False), ("chat/room.py", RUN), ("chat/room.py", TRIO)})
"""The chat room runs on both loops, because they cancel its handlers differently."""


@pytest.fixture
def folder(tmp_path):
    """A copy of the examples, away from the tree: they run against the installed package."""
    return shutil.copytree(FOLDER, tmp_path / "examples")


def run_example(folder, name, *arguments):
    """Run a program that must succeed, and return its output and its log."""
    env = {key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")}
    command = [sys.executable, "-W", "error", folder / name, *arguments]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=60, check=False, env=env)
    assert done.returncode == 0, done.stderr
    return done.stdout, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("name", "run"), RUNS, ids={RUN: "asyncio", TRIO: "trio"}.get)
def test_example_program_prints_its_documented_output(name, run, folder):
    program = folder / name
    text = program.read_text("utf-8")
    assert RUN in text
    program.write_text(text.replace(RUN, run), "utf-8")
    printed, logged = run_example(folder, name)
    assert re.fullmatch(LOGGED.get(name, ""), logged), logged
    assert printed == EXAMPLES[name]


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_transports_example_runs_on_the_loop_that_its_argument_names(loop, folder):
    command = "python docs/examples/transports.py trio"
    assert command in (ROOT / "README.md").read_text("utf-8")
    [printed] = re.findall(
        rf"{command}\n```\n\n```text\n(.*?)```", (FOLDER / "README.md").read_text("utf-8"), re.DOTALL
    )
    assert run_example(folder, "transports.py", loop) == (printed, "")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["greeter", "wallet"])
def test_tests_of_an_example_pass_as_the_page_runs_them(name):
    arguments = f"-q --import-mode=prepend docs/examples/{name}/test_{name}.py"
    assert f"```sh\npython -m pytest {arguments}\n```" in (FOLDER / "README.md").read_text("utf-8")
    done = run_pytest(ROOT, *arguments.split(), *PLUGINS, "-p", "timeout")
    assert "4 passed in" in done.stdout, done.stdout + done.stderr


@pytest.mark.slow
def test_wallet_example_fails_if_a_line_of_an_upgrade_step_is_lost(folder):
    program = folder / "wallet" / "wallet.py"
    program.write_text(re.sub(r'.*data\["limit"\] = .*\n', "", program.read_text("utf-8")), "utf-8")
    output = run_pytest(program.parent, "-q", *PLUGINS).stdout
    assert "2 failed, 2 passed" in output
    assert "Decimal('50000')" in output


def test_guide_shows_the_test_of_the_wallet_example():
    source = (FOLDER / "wallet" / "test_wallet.py").read_text("utf-8")
    assert source[source.index("STORED =") :] in (ROOT / "docs" / "actors" / "changing.md").read_text("utf-8")


def test_every_example_program_is_listed_in_the_docs():
    """A program that the page does not name is not run."""
    programs = {path.relative_to(FOLDER).as_posix() for path in FOLDER.rglob("*.py") if "generated" not in path.parts}
    programs -= {"profiles/service.py", "profiles/client.py"}  # test_monitoring.py runs them
    programs -= {"orbit_rs_examples.py"}  # test_orbit_rs.py
    programs -= {"wallet/wallet.py", "wallet/test_wallet.py"}
    programs -= {"orders/accounts.py", "orders/quantities.py"}  # orders/shop.py imports them
    programs -= {"counters/database.py", "counters/replica.py", "counters/manage.py"}  # test_counters_example.py
    programs -= {f"web_shop/{name}.py" for name in ("bank", "nodes", "run", "shop")}  # test_web_shop.py
    others = {"transports.py", "greeter/test_greeter.py", "library/service.py"}  # tests/system/web runs the last
    assert programs == {*EXAMPLES, *others}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["chat", "counters", "greeter", "library", "placement"])
def test_generated_code_of_the_examples_is_up_to_date(name, capsys):
    folder = FOLDER / name
    command = ["gen", f"--proto-path={folder}", f"--out={folder / 'generated'}", "--check"]
    assert main([*command, str(folder / f"{name}.proto")]) == 0, capsys.readouterr().err
