"""The source of earlier releases, from the git history, and their entries in the changelog."""

import io
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from support.timeouts import HANG

ROOT = Path(__file__).parents[2]
COMMITS = {
    "0.2.0": "491ac745",
    "0.3.0": "b30e306e",
    "0.4.0": "8540d4d1",
    "0.5.0": "1ac8a93a",
    "0.6.0": "7fc95bfa",
    "0.7.0": "05a12c71",
    "0.8.0": "6f481b0d",
    "0.9.0": "ce8556d1",
    "0.10.0": "65f3392a",
    "0.11.0": "4c4f3d42",
    "0.12.0": "798a1f5d",
    "0.13.0": "e08bf051",
    "0.14.0": "ed77c4e0",
}
"""The commit of each release since 0.2.0, the oldest first."""
ALL_COMMITS = ["18dab76", "3c412de", *COMMITS.values()]
"""Every released commit, the oldest first. Each has stored data in ``tests/releases``."""
LAST = list(COMMITS)[-1]
"""The release whose documented programs, generated code and nodes work with the current code."""
CHANGELOG = ROOT / "CHANGELOG.md"


def check_out(commit, folder, *paths):
    """Write the package and ``paths`` of a commit into ``folder``, and return it. Skip the test without the history."""
    try:
        archive = subprocess.run(["git", "archive", commit, "orbit_net", *paths], cwd=ROOT, capture_output=True)
    except FileNotFoundError:
        pytest.skip("git is not installed")
    if archive.returncode:
        pytest.skip(f"commit {commit} is not in the git history: {archive.stderr.decode().strip()}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
    return folder


def run_on(tree, module, given):
    """Run a module of ``support`` with the package in the folder ``tree``, and return its output for an input."""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(tree), str(ROOT / "tests")])}
    command = [sys.executable, "-m", f"support.{module}"]
    done = subprocess.run(command, input=given, cwd=tree, env=environment, capture_output=True, text=True, timeout=HANG)
    assert done.returncode == 0, done.stderr
    return done.stdout


def changelog_sections(version):
    """Return the text of a version's introduction, and its entries by heading. Each is one line, without "New: "."""
    versions = CHANGELOG.read_text("utf-8").split("\n## ")
    [text] = [one for one in versions if one.startswith(f"[{version}]")]
    introduction, *sections = text.split("\n### ")
    entries = {}
    for section in sections:
        heading, *items = section.split("\n- ")
        entries.setdefault(heading.strip(), []).extend(" ".join(item.split()).removeprefix("New: ") for item in items)
    return introduction, entries


def changelog_entries(version, heading=""):
    """Return the entries of a version: all, or those whose section starts with ``heading``."""
    _, sections = changelog_sections(version)
    return [entry for name, entries in sections.items() if name.startswith(heading) for entry in entries]
