"""``scripts/checks.py`` runs every step, and reports every failure."""

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from support.timeouts import HANG

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("sh and process groups")]

ROOT = Path(__file__).parents[2]


@pytest.fixture
def command(tmp_path, monkeypatch):
    """A function that writes a plan, and returns the command that runs it. ``$HERE`` is a scratch folder."""
    monkeypatch.setenv("HERE", str(tmp_path))

    def command(plan, *arguments, timeout=HANG):
        file = tmp_path / "plan.toml"
        file.write_text(f"timeout = {timeout}\nfull-timeout = {HANG}\n{plan}", "utf-8")
        return [sys.executable, ROOT / "scripts/checks.py", f"--plan={file}", *arguments]

    return command


def run(command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * HANG, check=False)
    return done.returncode, done.stdout + done.stderr


def failures(output):
    return re.findall(r"s  (.*)   FAILED \((.*)\)", output.partition("of them failed")[2])


def test_all_steps_run_after_a_failure_and_each_failure_is_listed(command, tmp_path):
    plan = "[[gate]]\nsteps = ['echo why$((1 + 1)); exit 3', 'true']\n[[gate]]\nsteps = ['touch \"$HERE/last\"']"
    status, output = run(command(plan, "gate", "--first=exit 2"))
    assert status == 1
    assert failures(output) == [("exit 2", "exit status 2"), ("echo why$((1 + 1)); exit 3", "exit status 3")]
    assert "why2" in output
    assert (tmp_path / "last").exists()


def test_steps_of_a_stage_run_concurrently(command):
    plan = """
        [[gate]]
        steps = ['mkfifo "$HERE/pipe"']
        [[gate]]
        jobs = 2
        steps = ['cat "$HERE/pipe"', 'echo met$((1 + 1)) > "$HERE/pipe"']
    """
    status, output = run(command(plan, "gate"))
    assert (status, failures(output)) == (0, [])
    assert "met2" in output


def test_hung_step_is_ended_and_listed(command):
    status, output = run(command("[[gate]]\nsteps = ['exec sleep 1000']", "gate", timeout=0))
    assert (status, failures(output)) == (1, [("exec sleep 1000", "timed out")])


def test_interruption_ends_the_running_step_and_starts_no_other(command, tmp_path):
    plan = "[[gate]]\nsteps = ['kill $PPID; exec sleep 1000', 'touch \"$HERE/last\"']"
    status, output = run(command(plan, "gate"))
    assert status == 128 + signal.SIGTERM
    assert failures(output) == [("kill $PPID; exec sleep 1000", "interrupted")]
    assert not (tmp_path / "last").exists()


PARTS = """
    [[before-release]]
    steps = ['echo ran set-up']
    [[release.one]]
    steps = ['echo ran one']
    [[release.two]]
    steps = ['echo ran two SHORT=1']
"""


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [([], ["set-up", "one", "two SHORT=1"]), (["one"], ["set-up", "one"]), (["two", "--full"], ["set-up", "two"])],
)
def test_release_check_runs_the_chosen_parts(command, arguments, expected):
    status, output = run(command(PARTS, "release", *arguments))
    assert (status, re.findall(r"^ran (.*)", output, re.MULTILINE)) == (0, expected)


def test_unknown_part_is_rejected_before_any_step(command):
    status, output = run(command(PARTS, "release", "one", "three"))
    assert status == 2
    assert "'three': choose from one, two" in output
    assert "ran set-up" not in output
