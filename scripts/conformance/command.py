"""Generate the messages, run the runner, compare with the committed list."""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path

from conformance.runner import Runner, Unavailable, find

__all__ = ["main"]

_HERE = Path(__file__).resolve().parent
_ROOT = _HERE.parents[1]
_FOLDER = _ROOT / ".conformance"
_FAILURES = _HERE / "failures.txt"
_MESSAGES = ("proto2", "proto3", "edition2023", "proto2_editions", "proto3_editions")
_PROTOS = ("conformance/conformance.proto", *(f"google/protobuf/test_messages_{name}.proto" for name in _MESSAGES))
_SECONDS = 300


def main(arguments: list[str] | None = None) -> int:
    """Return the exit status: 0 also if the runner is unavailable, except in CI."""
    parser = argparse.ArgumentParser(prog="conformance", description=__doc__)
    parser.add_argument("--verbose", action="store_true", help="print each failure in full")
    options = parser.parse_args(arguments)
    try:
        runner = find(_FOLDER)
    except Unavailable as reason:
        print(f"conformance: skipped: {reason}")
        return 1 if os.environ.get("CI") else 0
    _generate(runner)
    return _report(_run(runner), verbose=options.verbose)


def _generate(runner: Runner) -> None:
    """Generate the classes for the messages of the runner."""
    out = _FOLDER / "conformance_messages"
    files = [str(runner.include / name) for name in _PROTOS]
    command = [sys.executable, "-m", "orbit_net.cli", "gen", f"--proto-path={runner.include}", f"--out={out}", *files]
    subprocess.run(command, check=True, timeout=_SECONDS)


def _run(runner: Runner) -> tuple[int, str]:
    """Return the runner's exit code and what it printed."""
    out = _FOLDER / "results"
    out.mkdir(exist_ok=True)
    # Recommended cases count as required; the list has the expected failures with reasons.
    options = ["--enforce_recommended", "--maximum_edition", "2023", "--failure_list", str(_known_failures(out))]
    command = [*runner.command, *options, "--output_dir", str(out), str(_testee_program())]
    ran = subprocess.run(command, check=False, capture_output=True, text=True, timeout=_SECONDS, cwd=out)
    return ran.returncode, ran.stderr + ran.stdout


def _testee_program() -> Path:
    """Write the program to start: the runner takes a path and no arguments."""
    path = _FOLDER / "testee"
    path.write_text(f'#!/bin/sh\nexec "{sys.executable}" -P "{_HERE / "testee.py"}" "{_FOLDER}"\n')
    path.chmod(0o755)
    return path


def _known_failures(out: Path) -> Path:
    """Write the committed list without its reasons, which the runner would not read."""
    names = [line.partition("#")[0].strip() for line in _FAILURES.read_text().splitlines()]
    path = out / "known_failures.txt"
    path.write_text("".join(f"{name}\n" for name in names if name))
    return path


def _report(result: tuple[int, str], *, verbose: bool) -> int:
    code, text = result
    summaries = re.findall(r"CONFORMANCE SUITE (?:PASSED|FAILED): .*", text)
    for failure in re.findall(r"^ERROR.*?test=(\S+): (.*)$", text, re.MULTILINE):
        print(f"  {failure[0]} {failure[1] if verbose else failure[1][:160]}")
    if code and (verbose or not summaries):
        print(text)
    print("\n".join(summaries) or f"the runner exited with {code}")
    return code
