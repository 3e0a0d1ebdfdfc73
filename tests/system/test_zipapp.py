"""The package reads its own files, and those of googleapis-common-protos, from a zip archive."""

import subprocess
import sys
from importlib.metadata import distribution
from pathlib import Path
from zipfile import ZipFile

import pytest

import orbit_net
from support.timeouts import HANG

pytestmark = [pytest.mark.slow, pytest.mark.once]

PROTO = """
syntax = "proto3";
package shop;
import "google/protobuf/timestamp.proto";
import "google/type/money.proto";
import "orbit/shared/node.proto";
message Order { google.type.Money price = 1; }
"""

MAIN = """
import orbit_net
from orbit_net._rpc.server.web.page import page
from orbit_net.compiler import load_protos
from orbit_net.node import OrbitNode

assert "app.pyz" in orbit_net.__file__
protos = load_protos("shop.proto")
assert bytes(protos.shop.Order(price=protos.google.type.Money(units=1)))
assert page(b"{}", "/docs")
"""


@pytest.mark.release
def test_zipapp_finds_the_bundled_imports_and_the_api_page(tmp_path):
    package = Path(orbit_net.__file__).parent
    common = distribution("googleapis-common-protos")
    with ZipFile(tmp_path / "app.pyz", "w") as archive:
        archive.writestr("__main__.py", MAIN)
        for path in package.rglob("*"):
            if "__pycache__" not in path.parts:
                archive.write(path, path.relative_to(package.parent))
        for file in common.files:
            if file.suffix == ".proto" or file.name == "METADATA":
                archive.write(file.locate(), file)
    (tmp_path / "shop.proto").write_text(PROTO, "utf-8")
    command = [sys.executable, "app.pyz"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=HANG, check=False)
    assert done.returncode == 0, done.stderr


FACTORY_IN_MAIN = """
import anyio
from orbit_net.server import Server, serve_workers

def factory():
    return Server([])

anyio.run(serve_workers, factory, "127.0.0.1:0")
"""


def test_worker_factory_in_the_main_module_of_a_zipapp_is_rejected_with_a_remedy(tmp_path):
    with ZipFile(tmp_path / "app.pyz", "w") as archive:
        archive.writestr("__main__.py", FACTORY_IN_MAIN)
    command = [sys.executable, "app.pyz"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=HANG, check=False)
    assert "move it to another module" in done.stderr.splitlines()[-1]
