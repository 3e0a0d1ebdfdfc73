"""Run etcdctl against any server that implements the etcd API."""

import os
import shutil
import subprocess

import pytest

BINARY = os.environ.get("ETCDCTL") or shutil.which("etcdctl")

needs_etcdctl = pytest.mark.skipif(
    BINARY is None, reason="no etcdctl here: install it with 'apt-get install etcd-client', or name it in $ETCDCTL"
)


def etcdctl(endpoint, *arguments, given=""):
    """Run it; return its exit status and what it has printed, without its log."""
    command = [BINARY, f"--endpoints={endpoint}", *arguments]
    environment = {**os.environ, "ETCDCTL_API": "3"}
    done = subprocess.run(command, capture_output=True, input=given.encode(), env=environment, check=False, timeout=60)
    errors = [line for line in done.stderr.decode().splitlines() if not line.startswith("{")]
    return done.returncode, done.stdout.decode(), errors
