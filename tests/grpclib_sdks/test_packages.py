"""Published packages for grpclib, with only their imports changed (``make grpclib``). grpclib itself is the control.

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
}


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


@pytest.mark.parametrize("library", ["grpclib", "orbit_net"])
@pytest.mark.parametrize("package", EXPECTED)
def test_package_connects_and_makes_its_typical_calls(package, library, tmp_path):
    Site(tmp_path)
    text = (HERE / "programs" / f"with_{package}.py").read_text("utf-8")
    if library == "orbit_net":
        text = with_imports_changed(text)
        copy_package(package, tmp_path)
    (tmp_path / "program.py").write_text(text, "utf-8")
    done = subprocess.run(
        [ENVIRONMENT / "bin" / "python", "program.py"],
        cwd=tmp_path,
        env={"HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=HANG,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    seen = json.loads(done.stdout.splitlines()[-1])
    assert seen.pop("library").partition(".")[0] == library
    assert seen == EXPECTED[package]
    assert "Traceback" not in done.stdout + done.stderr
