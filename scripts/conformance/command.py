"""Generate the messages, run the runner, compare with the committed list.

Then check the codec behind pure-Python google.protobuf, on its oldest supported version and on the installed one.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

from conformance.runner import Runner, Unavailable, find
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import find_inputs

__all__ = ["main"]

_HERE = Path(__file__).resolve().parent
_ROOT = _HERE.parents[1]
_FOLDER = _ROOT / ".conformance"
_FAILURES = _HERE / "failures.txt"
_MESSAGES = ("proto2", "proto3", "edition2023", "proto2_editions", "proto3_editions")
_PROTOS = ("conformance/conformance.proto", *(f"google/protobuf/test_messages_{name}.proto" for name in _MESSAGES))
_FAILURE = re.compile(r"^ERROR.*?test=(\S+): (.*)$", re.MULTILINE)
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
    code = 0
    for title, flags in {"arrays": ["--arrays=*"], "lists": []}.items():
        _generate(runner, flags)
        print(f"our messages, with {title}:", flush=True)
        code = _report(_run(runner, "testee.py"), verbose=options.verbose) or code
    passed = [_check_pb2(runner, version("protobuf"), ""), _check_pb2(runner, *_oldest_protobuf())]
    return code or int(not all(passed))


def _oldest_protobuf() -> tuple[str, str]:
    """Install the oldest protobuf that pyproject.toml allows. Return its version and its folder."""
    [oldest] = re.findall(r'"protobuf>=([\d.]+)', (_ROOT / "pyproject.toml").read_text("utf-8"))
    folder = _FOLDER / f"protobuf-{oldest}"
    if not folder.exists():
        command = [
            sys.executable,
            "-m",
            "pip",
            "install",
            "-q",
            "--no-deps",
            f"--target={folder}",
            f"protobuf=={oldest}",
        ]
        subprocess.run(command, check=True, timeout=_SECONDS)
    return oldest, str(folder)


def _check_pb2(runner: Runner, release: str, folder: str) -> bool:
    """Return whether the suite has the same results with and without our codec, and the differential tests pass."""
    path = os.pathsep.join(filter(None, [folder, str(_HERE.parent), os.environ.get("PYTHONPATH")]))
    pure = {"PYTHONPATH": path, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    # These also fail if the self-check has switched our codec off.
    command = [sys.executable, "-m", "pytest", "-q", "tests/rpc/codec/pb2/test_pb2.py"]
    if subprocess.run(command, check=False, timeout=_SECONDS, cwd=_ROOT, env=os.environ | pure).returncode:
        return False
    results = []
    for mode in ("off", "always"):
        _, text = _run(runner, "pb2_testee.py", **pure, ORBIT_NET_PB2_CODEC=mode)
        summary = re.search(r"[1-9]\d* successes.*", text)
        print(f"pure protobuf {release}, our codec {mode}: {summary[0] if summary else text}", flush=True)
        if not summary:
            return False
        results.append({summary[0], *(name for name, _ in _FAILURE.findall(text))})
    for difference in sorted(results[0] ^ results[1]):
        print(f"  in one run only: {difference}")
    return results[0] == results[1]


def _generate(runner: Runner, options: list[str]) -> None:
    """Generate our classes for the messages of the runner, and the descriptors for those of google.protobuf."""
    out = _FOLDER / "conformance_messages"
    files = [str(runner.include / name) for name in _PROTOS]
    command = [sys.executable, "-m", "orbit_net.cli", "gen", f"--proto-path={runner.include}", f"--out={out}", *files]
    subprocess.run([*command, "--prune", *options], check=True, timeout=_SECONDS)
    descriptors = read_protos(find_inputs(files, [runner.include]))
    (_FOLDER / "descriptors.txt").write_text("\n".join(data.hex() for data in descriptors))


def _run(runner: Runner, testee: str, **variables: str) -> tuple[int, str]:
    """Return the runner's exit code and what it printed."""
    out = _FOLDER / "results"
    out.mkdir(exist_ok=True)
    # Recommended cases count as required; the list has the expected failures with reasons.
    options = ["--enforce_recommended", "--maximum_edition", "2023", "--failure_list", str(_known_failures(out))]
    command = [*runner.command, *options, "--output_dir", str(out), str(_testee_program(testee))]
    ran = subprocess.run(
        command, check=False, capture_output=True, text=True, timeout=_SECONDS, cwd=out, env=os.environ | variables
    )
    return ran.returncode, ran.stderr + ran.stdout


def _testee_program(testee: str) -> Path:
    """Write the program to start: the runner takes a path and no arguments."""
    path = _FOLDER / "testee"
    path.write_text(f'#!/bin/sh\nexec "{sys.executable}" -P "{_HERE / testee}" "{_FOLDER}"\n')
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
    for failure in _FAILURE.findall(text):
        print(f"  {failure[0]} {failure[1] if verbose else failure[1][:160]}")
    if code and (verbose or not summaries):
        print(text)
    print("\n".join(summaries) or f"the runner exited with {code}")
    return code
