"""The test suites of other packages, from the source distributions that ``make grpcio`` downloads."""

import os
import shutil
import subprocess
import sys
import tarfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from importlib.metadata import version
from pathlib import Path

import pytest

SOURCES = Path(sys.prefix) / "sources"
SECONDS = 240

pytestmark = pytest.mark.timeout(SECONDS + 30)


def unpack(name, folder):
    """Extract only the tests of a package's installed version, and return the folder above them."""
    release = f"{name}-{version(name)}"
    with tarfile.open(SOURCES / f"{release}.tar.gz") as archive:
        archive.extractall(
            folder, [each for each in archive if each.name.startswith(f"{release}/tests/")], filter="data"
        )
    return folder / release


def run_pytest(root, *arguments, **variables):
    """Return the number of tests that passed. Any other outcome, including a skip, is a failure."""
    options = ["-q", "--tb=short", "-c", os.devnull, "--rootdir=.", "-p", "no:cacheprovider", "--asyncio-mode=auto"]
    command = [sys.executable, "-m", "pytest", *options, "--timeout=60", *arguments]
    done = subprocess.run(
        command, cwd=root, env=os.environ | variables, capture_output=True, text=True, timeout=SECONDS
    )
    assert done.returncode == 0, done.stdout + done.stderr
    summary = done.stdout.splitlines()[-1]
    assert "skipped" not in summary, done.stdout
    return int(summary.partition(" passed")[0])


@pytest.fixture
def run_with_etcd(tmp_path, monkeypatch):
    """Run pytest beside a new etcd. Its port is fixed: the network namespace belongs to these tests."""
    etcd, etcdctl = (shutil.which(os.environ.get(name.upper()) or name) for name in ("etcd", "etcdctl"))
    if not (etcd and etcdctl):
        (pytest.fail if os.environ.get("CI") else pytest.skip)("needs etcd and etcdctl")
    for name in [name for name in os.environ if name.startswith("ETCD")]:
        monkeypatch.delenv(name)
    (tmp_path / "etcdctl").symlink_to(Path(etcdctl).resolve())
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)

    def run(root, port, arguments):
        url, log = f"http://127.0.0.1:{port}", tmp_path / f"{port}.log"
        urls = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        command = [etcd, f"--data-dir={tmp_path}/{port}", *urls, f"--listen-peer-urls=http://127.0.0.1:{port + 1}"]
        with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
            try:
                health, deadline = [etcdctl, f"--endpoints={url}", "endpoint", "health"], time.monotonic() + 30
                while subprocess.run(health, capture_output=True, timeout=30).returncode:
                    assert process.poll() is None, log.read_text()
                    assert time.monotonic() < deadline, log.read_text()
                return run_pytest(root, *arguments, TEST_ETCD_HTTP_URL=url)
            finally:
                process.kill()

    return run


def test_aetcd_suite_passes_against_etcd(run_with_etcd, tmp_path):
    root = unpack("aetcd", tmp_path)
    # Its tests mostly sleep, so three parts run concurrently. Some in the first use the client's default port.
    watch, lock, lease = (f"tests/integration/test_{name}.py" for name in ("watch", "lock", "lease"))
    one_member = "not test_member_list and not test_get_key_with_serializable"  # these need a cluster
    rest = ["tests", "-k", one_member, *(f"--ignore={path}" for path in (watch, lock, lease))]
    parts = {2379: rest, 2381: [watch], 2383: [lock, lease]}
    with ThreadPoolExecutor(len(parts)) as pool:
        assert sum(pool.map(partial(run_with_etcd, root), parts, parts.values())) >= 91


def test_google_api_core_suite_passes_for_its_grpc_helpers(tmp_path):
    files = "unit/test_grpc_helpers", "unit/test_bidi", "asyncio/test_grpc_helpers_async", "asyncio/test_bidi_async"
    assert run_pytest(unpack("google_api_core", tmp_path), *(f"tests/{name}.py" for name in files)) >= 380
