"""Run the previous release's examples, and its quick tests that import only public modules, on the current package.

``tests/releases/accepted-failures.toml`` lists the tests that may fail. An entry that matches no failure is an error.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import pytest

from support.releases import COMMITS, ROOT, check_out

ACCEPTED = ROOT / "tests" / "releases" / "accepted-failures.toml"
UPGRADING = [ROOT / "docs" / "operations" / name for name in ("upgrading.md", "upgrading-older.md")]
KINDS = ("wrong", "not public", "conflict")
"""What an accepted failure may assert: a wrong result, a detail, or a result that conflicts with another release's."""
PRIVATE = re.compile(r"\borbit_net(\.\w+)*(\.| import )_[a-z]")
OMITTED = tuple(
    f"tests/{name}"
    for name in (
        "compat/",
        "releases/",
        "docs/",
        "interop/",
        "sdks/",
        "grpcio_sdks/",
        "grpclib_sdks/",
        "system/chaos/",
        "web_clients/",
    )
)
"""Tests of the release's own files, and folders outside the quick tier, also by their names in 0.4.0."""
EXAMPLES = (
    "tests/docs/test_examples.py::test_example_program_prints_its_documented_output",
    "tests/docs/test_messages.py",
    "tests/docs/test_readme.py::test_readme_hello_runs_in_this_environment",
    "tests/docs/test_readme.py::test_wallet_keeps_its_balance_when_the_node_is_killed",
)


def examples_of(release):
    """Return the tests that run a release's examples. 0.7.0 has renamed one."""
    is_older = list(COMMITS).index(release) < list(COMMITS).index("0.7.0")
    name = "the_greeter_example_pass" if is_older else "an_example_pass_as_the_page_runs_them"
    return [*EXAMPLES, f"tests/docs/test_examples.py::test_tests_of_{name}"]


def covers(name, case):
    """Return whether ``name`` is the ID of a case, or of its test, file or folder."""
    return case == name or case.startswith((f"{name}[", f"{name}::", f"{name.rstrip('/')}/"))


def public_tests(tree):
    files = {path.relative_to(tree).as_posix(): path.read_text("utf-8") for path in tree.glob("tests/**/test_*.py")}
    return sorted(name for name, text in files.items() if not name.startswith(OMITTED) and not PRIVATE.search(text))


def failures(tree, tests, accepted, *options):
    """Run tests in ``tree``, and return the IDs of the cases that fail and of the files that cannot be imported."""
    if not tests:
        return set()
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "--cache-clear", "--continue-on-collection-errors"]
    # What an accepted failure leaves open would otherwise fail the test that runs when it is collected.
    command += ["-W", "ignore::pytest.PytestUnraisableExceptionWarning"]
    # The seed chooses the cases of the quick tier, and so those that the list has to name.
    environment = os.environ | {"PYTHONPATH": str(tree), "TEST_ORBIT_NET_SEED": "0"}
    done = subprocess.run(
        [*command, *options, *tests], cwd=tree, env=environment, check=False, stdout=subprocess.PIPE, text=True
    )
    status = done.returncode
    cache = tree / ".pytest_cache" / "v" / "cache" / "lastfailed"
    failed = set(json.loads(cache.read_text("utf-8"))) if cache.exists() else set()
    if status != (pytest.ExitCode.TESTS_FAILED if failed else pytest.ExitCode.OK):
        sys.exit(f"{done.stdout}pytest could not run the tests: exit status {status}")
    if all(any(covers(name, case) for name in accepted) for case in failed):  # their tracebacks would bury real ones
        print(*(f"accepted failure: {case}" for case in sorted(failed)), done.stdout.splitlines()[-1], sep="\n")
    else:
        print(done.stdout)
    return failed


def read_accepted(text, release):
    entries = tomllib.loads(text).get(release, [])
    for entry in entries:
        check_entry(entry, release)
    return [name for entry in entries for name in entry["tests"]]


def check_entry(entry, release):
    """Raise ValueError unless an accepted failure has a reason and a kind, and users can read about its conflict."""
    if not entry.get("reason") or entry.get("kind") not in KINDS:
        raise ValueError(f"an accepted failure needs a reason, and a kind out of {KINDS}: {entry}")
    if entry["kind"] != "conflict":
        return
    other, case = entry.get("with"), entry.get("case")
    if other not in COMMITS.keys() - {release} or not case:
        raise ValueError(f"a conflict needs another release as 'with', and a 'case': {entry}")
    earlier, later = (one.removesuffix(".0") for one in COMMITS if one in (other, release))
    heading = f"## Where {earlier} and {later} conflict"
    pages = "\n".join(page.read_text("utf-8") for page in UPGRADING)
    section = pages.partition(f"\n{heading}\n")[2].partition("\n## ")[0]
    if not any(case in cell for cell in re.findall(r"^\| (.*?) \|", section, re.MULTILINE)):
        raise ValueError(f"{UPGRADING[0].name} needs a row for {case!r} under {heading!r}: {entry}")


def problems(failed, accepted):
    new = [case for case in sorted(failed) if not any(covers(name, case) for name in accepted)]
    stale = [name for name in accepted if not any(covers(name, case) for case in failed)]
    return [f"fails, and is not accepted: {case}" for case in new] + [f"accepted, but stale: {name}" for name in stale]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("paths", nargs="*", default=["tests"], help="files or folders of the release's tests")
    parser.add_argument("--jobs", default="0", help="the number of worker processes")
    parser.add_argument("--release", default=[*COMMITS][-1], choices=COMMITS, help="by default the latest")
    given = parser.parse_args()

    def selected(names):
        return [name for name in names if any(covers(path, name) for path in given.paths)]

    accepted = selected(read_accepted(ACCEPTED.read_text("utf-8"), given.release))
    workers = ("-n", given.jobs, "--dist=worksteal")
    with tempfile.TemporaryDirectory() as folder:
        try:
            tree = check_out(COMMITS[given.release], Path(folder), ".")
        except pytest.skip.Exception as missing:
            print(f"not available here: {missing}")
            return bool(os.environ.get("CI"))
        shutil.rmtree(tree / "orbit_net")
        shutil.copytree(ROOT / "orbit_net", tree / "orbit_net")
        tests, examples = selected(public_tests(tree)), selected(examples_of(given.release))
        if not tests and not examples:
            parser.error(f"{given.release} has no public tests in {' '.join(given.paths)}")
        failed = failures(tree, tests, accepted, "--tier=quick", *workers)
        failed |= failures(tree, examples, accepted, *workers)
        # These compare the whole text of a timeout of 30 ms, which is longer if a stall has delayed the connection.
        if timed := {name for name in failed if covers("tests/rpc/client/test_deadlines.py", name)}:
            failed = (failed - timed) | failures(tree, sorted(timed), accepted)
    found = problems(failed, accepted)
    print(*found, f"{given.release}: {len(failed)} failures, {len(found)} differences from {ACCEPTED.name}", sep="\n")
    return bool(found)


if __name__ == "__main__":
    sys.exit(main())
