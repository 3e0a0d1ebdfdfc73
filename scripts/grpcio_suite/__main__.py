"""Run grpcio's own unit tests against ``orbit_net.grpcio``: ``python scripts/grpcio_suite [FILTER...]``.

The tests come from Debian's source package at the first run. Each file runs in its own network namespace with loopback
alone. The run fails for a failure that failures.txt does not list, and for a listed test that passes.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from signal import SIGKILL

from source import FOLDER, obtain

_HERE = Path(__file__).resolve().parent
_ISOLATED = ("sh", str(_HERE.parent / "loopback_only.sh"))
_FOLDERS = ("tests/unit", "tests_aio/unit")
_FILE_SECONDS = 300


def main() -> int:
    """Return the exit status: 0 also where the suite cannot be obtained or isolated, except in CI."""
    parser = argparse.ArgumentParser(prog="grpcio_suite", description=__doc__, allow_abbrev=False)
    parser.add_argument("filters", nargs="*", metavar="FILTER", help="run only the files whose path contains one")
    parser.add_argument("-k", default="", metavar="EXPRESSION", help="select tests, as for pytest")
    parser.add_argument("-v", "--verbose", action="store_true", help="print pytest's output for unexpected results")
    parser.add_argument("-j", "--jobs", type=int, default=6, help="files at a time (default: 6; most tests wait)")
    parser.add_argument("--real", action="store_true", help="test grpcio itself, and list every failure")
    options = parser.parse_args()
    try:
        subprocess.run([*_ISOLATED, "true"], check=True, timeout=_FILE_SECONDS)
        root = obtain()
    except (OSError, subprocess.SubprocessError) as error:
        print(f"not available here: grpcio's tests (need a network namespace and a Debian mirror): {error}")
        return 1 if os.environ.get("CI") else 0
    excluded, expected = _listed("excluded.txt"), [] if options.real else _listed("failures.txt")
    found = [f"{folder}/{path.name}" for folder in _FOLDERS for path in sorted((root / folder).glob("*_test.py"))]
    files = [name for name in found if name not in excluded and any(part in name for part in options.filters or [""])]
    if not files:
        parser.error("no file matches")
    with tempfile.TemporaryDirectory() as scratch, ThreadPoolExecutor(options.jobs) as pool:
        path = [str(root)] if options.real else [_stand_in(scratch), str(root)]
        runs = list(pool.map(lambda name: _run(root, name, path, excluded, expected, options), files))
    outcomes = {test: failure for results, _ in runs for test, failure in results.items()}
    surprises = sum(count for _, count in runs)
    (FOLDER / "results.json").write_text(json.dumps(outcomes, indent=1))
    passed = sum(not failure for failure in outcomes.values())
    print(f"grpcio's tests: {passed} of {len(outcomes)} passed, {surprises} unexpected results")
    return 1 if surprises or not outcomes else 0


def _listed(name: str) -> list[str]:
    """Return the patterns of a list. Each line is a pattern, ``#`` and the reason."""
    lines = [line for line in (_HERE / name).read_text().splitlines() if line and not line.startswith("#")]
    for line in lines:
        if not line.partition("#")[2].strip():
            sys.exit(f"{name}: no reason is given for {line}")
    return [line.partition("#")[0].strip() for line in lines]


def _stand_in(folder: str) -> str:
    """Write the stand-in wheel. On PYTHONPATH it hides grpcio, also from the processes that tests start."""
    command = [sys.executable, "-m", "orbit_net.cli", "grpcio-wheel", "--out", folder]
    return subprocess.check_output(command, text=True, timeout=_FILE_SECONDS).strip()


def _run(root, name, path, excluded, expected, options) -> tuple[dict[str, str], int]:
    """Run a file and print its result. Return each test's failure (empty if it passed), and the unexpected count."""
    started = time.monotonic()
    with tempfile.NamedTemporaryFile("r") as report, tempfile.TemporaryFile("w+", errors="replace") as output:
        job = {"file": name, "k": options.k, "excluded": excluded, "report": report.name, "real": options.real}
        with subprocess.Popen(
            [*_ISOLATED, sys.executable, "-P", _HERE / "one_file.py", json.dumps(job)],
            cwd=root,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(path), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        ) as process:
            with suppress(subprocess.TimeoutExpired):
                process.wait(_FILE_SECONDS)
            with suppress(ProcessLookupError):
                os.killpg(process.pid, SIGKILL)  # with the processes that a failed test has left
        results = dict(map(json.loads, report))
        if process.returncode:
            results[f"{name}::(process)"] = f"exit status {process.returncode}"
        lines = [
            f"  FAILED {test}: {failure}" if failure else f"  PASSED, but listed in failures.txt: {test}"
            for test, failure in results.items()
            if bool(failure) != any(fnmatchcase(test, pattern) for pattern in expected)
        ]
        passed = sum(not failure for failure in results.values())
        output.seek(0)
        details = [output.read()] if lines and options.verbose else []
    summary = f"{name}: {passed} of {len(results)}, {time.monotonic() - started:.0f} s"
    print("\n".join([summary, *lines, *details]), flush=True)
    return results, len(lines)


if __name__ == "__main__":
    sys.exit(main())
