"""Run the previous release's tests, unedited, on the current package.

They run in a clone of the release whose ``orbit_net`` is a copy of the working tree's. A subprocess imports that copy
or, if its test replaces ``PYTHONPATH``, the working tree itself, which is installed in the environment.

Two files in ``tests/releases`` list the tests that may fail: ``accepted-failures.toml``, in which an entry without a
failure is an error, and ``repository-tests.toml``.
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
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from support import previous_release_plugin as plugin
from support.releases import COMMITS, ROOT

ACCEPTED = ROOT / "tests" / "releases" / "accepted-failures.toml"
REPOSITORY_TESTS = ACCEPTED.with_name("repository-tests.toml")
UPGRADING = ROOT / "docs" / "operations" / "upgrading.md"
KINDS = ("wrong", "not public", "conflict")
"""What an accepted failure may assert: a wrong result, a detail, or a result that conflicts with another release's."""
OTHER_ENVIRONMENTS = ("tests/grpcio_sdks", "tests/grpclib_sdks", "tests/web_clients", "tests/sdks")
"""Folders that need their own environment and a network namespace. The last is a name of 0.4.0."""
LOAD = "stress or timed"
LOAD_JOBS = 2
"""The most workers for the tests that measure time: one for each core of a small machine."""
DEADLINES = "tests/rpc/client/test_deadlines.py"
"""These compare the whole text of a timeout of 30 ms, which is longer if a stall has delayed the connection."""
PRIVATE = re.compile(r"\borbit_net(\.\w+)*(\.| import )_[a-z]")
NOT_IN_GATE = (
    *OTHER_ENVIRONMENTS,
    "tests/compat",
    "tests/releases",
    "tests/docs",
    "tests/interop",
    "tests/system/chaos",
)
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


def within(names, cases):
    """Return the cases that one of the names covers, sorted."""
    return sorted(case for case in cases if any(covers(name, case) for name in names))


def public_tests(tree):
    files = {path.relative_to(tree).as_posix(): path.read_text("utf-8") for path in tree.glob("tests/**/test_*.py")}
    return [name for name, text in files.items() if not name.startswith(NOT_IN_GATE) and not PRIVATE.search(text)]


def clone(commit, tree):
    """Create a release's tree with the current package, and the history and programs that its tests use."""
    subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, tree], check=True)
    subprocess.run(["git", "checkout", "--quiet", "--detach", commit], cwd=tree, check=True)
    shutil.rmtree(tree / "orbit_net")
    shutil.copytree(ROOT / "orbit_net", tree / "orbit_net")
    (tree / ".tools").mkdir()
    for tool in ROOT.glob(".tools/*"):
        (tree / ".tools" / tool.name).symlink_to(tool)


@dataclass
class Run:
    """The IDs of a tree's cases by outcome. A file that cannot be imported counts as one case."""

    tree: Path
    passed: set = field(default_factory=set)
    failed: set = field(default_factory=set)
    deselected: set = field(default_factory=set)
    skipped: dict = field(default_factory=dict)
    """The reason for each case."""

    def test(self, paths, *options):
        """Run pytest, and add its outcomes."""
        if not paths:
            return
        module = Path(shutil.copy(plugin.__file__, self.tree)).stem
        folder = self.tree / plugin.OUTCOMES
        folder.mkdir()
        command = [sys.executable, "-m", "pytest", "-qq", "-rN", "--tb=short", "--continue-on-collection-errors"]
        # What an accepted failure leaves open would otherwise fail the test that runs when it is collected.
        command += ["-p", module, "-W", "ignore::pytest.PytestUnraisableExceptionWarning", *options, *paths]
        # The seed chooses the cases of each tier.
        environment = os.environ | {"PYTHONPATH": str(self.tree), "TEST_ORBIT_NET_SEED": "0"}
        status = subprocess.run(command, cwd=self.tree, env=environment, check=False).returncode
        outcomes = [one for path in folder.iterdir() for one in json.loads(path.read_text("utf-8"))]
        shutil.rmtree(folder)
        expected = [pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED]
        if any(outcome == "failed" for _, outcome, _ in outcomes):
            expected.append(pytest.ExitCode.TESTS_FAILED)
        if status not in expected:
            sys.exit(f"pytest could not run the tests: exit status {status}")
        for case, outcome, reason in outcomes:
            if outcome == "skipped":
                self.skipped[case] = reason
            else:
                getattr(self, outcome).add(case)
        self.passed -= self.failed  # a teardown can fail after its test has passed
        self.deselected -= self.passed | self.failed | self.skipped.keys()

    def repeat_alone(self, failed):
        """Run failed cases that measure time again, without other workers."""
        cases = sorted(case for case in failed if "::" in case)
        for case in cases:
            print(f"measures time, so runs again alone: {case}", flush=True)
        self.failed.difference_update(cases)
        self.test(cases)


def run_tier(run, release, paths, tier, jobs):
    """Run the cases under ``paths`` that are in a tier, or all of them if it is None."""
    workers = (f"-n{jobs}", "--dist=worksteal")
    if tier == "gate":
        run.test(within(paths, public_tests(run.tree)), "--tier=quick", *workers)
        run.test(within(paths, examples_of(release)), *workers)
    elif tier != "load":
        selection = [f"--tier={tier}"] if tier else []
        run.test(paths, *selection, "-m", f"not ({LOAD})", *workers)
    run.repeat_alone(within([DEADLINES], run.failed))
    if tier == "load" or (tier is None and run.deselected):
        earlier = set(run.failed)
        run.test(paths, "-m", LOAD, f"-n{min(jobs, LOAD_JOBS)}", "--dist=worksteal")
        run.repeat_alone(run.failed - earlier)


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
    section = UPGRADING.read_text("utf-8").partition(f"\n{heading}\n")[2].partition("\n## ")[0]
    if not any(case in cell for cell in re.findall(r"^\| (.*?) \|", section, re.MULTILINE)):
        raise ValueError(f"{UPGRADING.name} needs a row for {case!r} under {heading!r}: {entry}")


def problems(run, accepted, repository_tests):
    """Return the reasons for which a run fails. An accepted name is stale only if all of its cases have run."""
    new = run.failed.difference(within([*accepted, *repository_tests], run.failed))
    found = [f"fails, and is not accepted: {case}" for case in sorted(new)]
    for name in accepted:
        others = within([name], [*run.failed, *run.deselected, *run.skipped])
        if within([name], run.passed) and not others:
            found.append(f"accepted, but stale: {name}")
    if not run.passed and not run.failed:
        found.append("no test ran")
    return found


def report(run, release):
    """Print each failure, the reasons for skips and the counts. Return whether the run has failed."""
    accepted = read_accepted(ACCEPTED.read_text("utf-8"), release)
    subjects = tomllib.loads(REPOSITORY_TESTS.read_text("utf-8"))
    of_repository = {case: subject for subject, names in subjects.items() for case in within(names, run.failed)}
    accepted_cases = within(accepted, run.failed - of_repository.keys())
    for case, subject in of_repository.items():
        print(f"differs from the old repository in {subject}: {case}")
    for case in accepted_cases:
        print(f"accepted failure: {case}")
    for reason, count in sorted(Counter(run.skipped.values()).items()):
        if reason.startswith(plugin.GONE) or not reason.startswith("not applicable"):
            print(f"skipped {count}: {reason.removeprefix('not applicable: ')}")
    gone = [case for case, reason in run.skipped.items() if reason.startswith(plugin.GONE)]
    files = sorted(case for case in gone if "::" not in case)
    for name in files:
        print(f"skipped whole, because importing it uses such a name: {name}")
    found = problems(run, accepted, of_repository)
    counts = (
        f"{release}: {len(run.passed) + len(run.failed)} ran, {len(run.failed)} failed "
        f"({len(accepted_cases)} accepted, {len(of_repository)} about the old repository), "
        f"{len(gone)} skipped for a private name that is gone ({len(files)} whole files), "
        f"{len(run.skipped) - len(gone)} skipped by their own conditions"
    )
    print(*found, counts, sep="\n")
    return bool(found)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("paths", nargs="*", default=["tests"], help="folders, files or IDs of the release's tests")
    parser.add_argument("--jobs", type=int, default=0, help="the number of worker processes")
    parser.add_argument("--release", default=[*COMMITS][-1], choices=COMMITS, help="by default the latest")
    parser.add_argument("--tier", choices=["gate", "quick", "slow", "release", "load"], help="by default all tests")
    given = parser.parse_args()
    paths = [path if "::" in path else os.path.normpath(path) for path in given.paths]
    for path in paths:
        if not covers("tests", path):
            parser.error(f"{path} is not a relative path that starts with tests")
        if within(OTHER_ENVIRONMENTS, [path]):
            parser.error(f"{path} needs an environment of its own: use make grpcio, grpclib or web-clients")

    with tempfile.TemporaryDirectory() as folder:
        run = Run(Path(folder).resolve())
        try:
            clone(COMMITS[given.release], run.tree)
        except (FileNotFoundError, subprocess.CalledProcessError) as error:
            print(f"not available here: {given.release} from the git history: {error}")
            return bool(os.environ.get("CI"))
        for path in paths:
            if not (run.tree / path.partition("::")[0]).exists():
                parser.error(f"{given.release} has no {path}")
        run_tier(run, given.release, paths, given.tier, given.jobs)
        for path in within(paths, OTHER_ENVIRONMENTS):
            if (run.tree / path).exists():
                print(f"not run, because it needs an environment of its own: {path}")
    return report(run, given.release)


if __name__ == "__main__":
    sys.exit(main())
