"""Published packages for grpclib, unedited through install() or with only their imports changed (``make grpclib``).

grpclib itself is the control. pyavd and cloudvision have no default server.

Modal's default server is outside this machine, and Viam's default transport is WebRTC, which looks for peers. So the
programs give loopback addresses and invented credentials, turn WebRTC off, inherit no environment, and run only in a
network namespace with loopback alone.
"""

import json
import re
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from support.certificates import Site

if [name for _, name in socket.if_nameindex()] != ["lo"]:
    pytest.exit("run these tests through scripts/loopback_only.sh", returncode=69)

HERE = Path(__file__).parent
ENVIRONMENT = HERE.parents[1] / ".venv-grpclib"
ARISTA_ENVIRONMENT = HERE.parents[1] / ".venv-arista"
ARISTA_PACKAGES = ["cloudvision", "pyavd"]
HANG = 120
"""Seconds after which a program counts as hanging. It needs a few."""

EXPECTED = {
    "modal": {
        "direct": {"value": 1, "keys": ["a", "b"], "error": "NotFoundError", "tunnels": 0},
        "proxied": {"value": 1, "keys": ["a", "b"], "error": "NotFoundError", "tunnels": 1},
        "headers": ["ak-test", "modal-client"],
        "connected": [False, True, False, True],
        "closed": "ClientClosed",
        "refused": "ConnectionRefusedError",
    },
    "viam": {
        "resources": ["pad", "thermometer"],
        "readings": {"celsius": 21.5},
        "error": "NOT_FOUND",
        "events": [1.0, 2.0],
        "authenticated": ["AuthenticatedChannel", "Bearer token-for-key"],
    },
    "envoy_data_plane": {"codes": [0, 7], "processed": ["request_headers", "request_body"], "error": "UNIMPLEMENTED"},
    "cloudvision": {"token": "Bearer invented", "devices": ["leaf", "spine"], "error": "UNIMPLEMENTED"},
    "pyavd": {"direct": ["SUBMIT", "SUBMITTED"], "proxied": ["SUBMIT", 2]},
}

FAILURES = {
    "refused": ["ConnectionRefusedError", 0],
    "lost": ["StreamTerminatedError", 1],
    "reset:2": ["StreamTerminatedError", 1],
    "reset:8": ["StreamTerminatedError", 1],
    "status:5": ["GRPCError", 1],
    "status:14": ["GRPCError", 1],
    "http:503": ["GRPCError", 1],
}
"""For each event: the class of the error, and the requests that the server receives."""
PYAVD_WRITE = {
    "refused": ["CVClientException", 0],
    "lost": ["CVClientException", 1],
    "reset:2": ["CVClientException", 1],
    "reset:8": ["CVClientException", 1],
    "status:5": ["CVResourceNotFound", 1],
    "status:14": ["CVGRPCStatusUnavailable", 6],
    "http:503": ["CVGRPCStatusUnavailable", 6],
}
PYAVD_FAILURES = {"submit": PYAVD_WRITE, "watch": PYAVD_WRITE | {"reset:2": ["CVGRPCStatusUnavailable", 6]}}

INSTALL = "import orbit_net.grpclib\norbit_net.grpclib.install()\n"
RUNS = [
    *((package, way, "asyncio") for package in EXPECTED for way in ("control", "installed")),
    *((package, "changed_imports", "asyncio") for package in EXPECTED if package not in ARISTA_PACKAGES),
    ("cloudvision", "installed", "trio"),
]


def with_imports_changed(text):
    """Change the imports as the migration guide says."""
    text = re.sub(r"(?m)^( *)from grpclib\b", r"\1from orbit_net.grpclib", text)
    return re.sub(r"(?m)^( *)import grpclib(\.[\w.]+)?$", r"\1from orbit_net import grpclib", text)


def copy_changed(source, destination):
    text = Path(source).read_text("utf-8")
    is_generated = source.endswith("_grpc.py")  # by grpclib's plugin, whose code stays as it is
    Path(destination).write_text(text if is_generated else with_imports_changed(text), "utf-8")


def copy_package(name, folder):
    def other_files(parent, names):
        return [each for each in names if not (each.endswith(".py") or Path(parent, each).is_dir())]

    [package] = ENVIRONMENT.glob(f"lib/*/site-packages/{name}")
    shutil.copytree(package, folder / name, ignore=other_files, copy_function=copy_changed)


@pytest.mark.parametrize(("package", "way", "loop"), RUNS)
def test_package_succeeds_and_fails_as_on_grpclib(package, way, loop, tmp_path):
    environment = ARISTA_ENVIRONMENT if package in ARISTA_PACKAGES else ENVIRONMENT
    if not (environment / "installed").exists():
        pytest.skip("needs Python 3.12")  # in CI, make has failed already
    Site(tmp_path)
    text = (HERE / "programs" / f"with_{package}.py").read_text("utf-8")
    if way == "installed":
        text = INSTALL + text
    elif way == "changed_imports":
        text = with_imports_changed(text)
        copy_package(package, tmp_path)
    (tmp_path / "program.py").write_text(text, "utf-8")
    shutil.copy(HERE / "programs" / "local_servers.py", tmp_path)
    (tmp_path / "support").symlink_to(HERE.parent / "support")
    done = subprocess.run(
        [environment / "bin" / "python", "program.py", loop],
        cwd=tmp_path,
        env={"HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=HANG,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    seen = json.loads(done.stdout.splitlines()[-1])
    assert seen.pop("library").partition(".")[0] == ("grpclib" if way == "control" else "orbit_net")
    failures = seen.pop("failures")
    if way != "changed_imports":  # which raises orbit_net's own errors
        assert failures == (PYAVD_FAILURES if package == "pyavd" else FAILURES)
    assert seen == EXPECTED[package]
    assert "came too late" not in done.stderr
    assert "Traceback" not in done.stdout + done.stderr
