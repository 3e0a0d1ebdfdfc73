"""The source of earlier releases, from the git history."""

import io
import subprocess
import tarfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
COMMITS = {"0.2.0": "491ac745", "0.3.0": "b30e306e", "0.4.0": "8540d4d1", "0.5.0": "1ac8a93a"}
"""The commit of each release since 0.2.0, the oldest first."""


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
