"""A real PyInstaller build, without options, of a program with the native API, the API page and the grpcio stand-in."""

import os
import shutil
import subprocess
import sys
import venv
from importlib.metadata import distribution
from pathlib import Path

import pytest

PROGRAM = """
import http.client
import anyio, grpc
from grpc._utilities import first_version_is_lower  # as every _pb2_grpc.py does
from generated.greeter import Hello, Reply
from generated.greeter.services import GreeterBase, GreeterStub
from orbit_net.client import Channel
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.orbit_rs import GrpcTransactionMessageSender, OrbitConnectionService, VoteRequest  # exported lazily
from orbit_net.server import Server, WebSettings

class Greeter(GreeterBase):
    async def say(self, request):
        return Reply(text=request.name)

def blocking(address):
    with grpc.insecure_channel(address) as channel:
        print(channel.unary_unary("/greeter.Greeter/Say", bytes, Reply.parse)(Hello(name=grpc.aio.__name__)).text)
    page = http.client.HTTPConnection(address)
    page.request("GET", "/docs")
    print(page.getresponse().status)

async def main():
    async with Server([Greeter()], web=WebSettings(docs_path="/docs")) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            print((await GreeterStub(channel).say(Hello(name="native"))).text)
        await anyio.to_thread.run_sync(blocking, target)
    async with OrbitNode(NodeConfig.load(node={"name": "a", "listen": "127.0.0.1:0"})) as node:
        await node.wait_ready()

anyio.run(main)
"""
PACKAGES = """
orbit-net anyio betterproto2 grpclib h11 h2 hpack hyperframe idna multidict python-dateutil six typing-extensions
pyinstaller pyinstaller-hooks-contrib altgraph packaging setuptools
"""


def small_environment(folder):
    """Return a Python with only ``PACKAGES``. With all of ours, optional imports make a build take minutes."""
    venv.create(folder, symlinks=True)
    [site] = folder.glob("lib/*/site-packages")
    for package in map(distribution, PACKAGES.split()):
        for name in {file.parts[0] for file in package.files} - {"..", "__pycache__"}:
            (site / name).symlink_to(package.locate_file(name))
    return folder / "bin/python"


@pytest.mark.release
@pytest.mark.once
@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: PyInstaller needs more packages elsewhere")
def test_frozen_program_has_the_native_api_the_api_page_and_the_stand_in(tmp_path):
    pytest.importorskip("PyInstaller")

    def run(*command):
        environment = os.environ | {"PYINSTALLER_CONFIG_DIR": str(tmp_path)}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr[-3_000:]
        return done.stdout

    wheel = run(sys.executable, "-m", "orbit_net.cli", "grpcio-wheel", "--out", tmp_path).strip()
    shutil.unpack_archive(wheel, tmp_path, "zip")
    shutil.copytree(Path(__file__).parents[2] / "docs/examples/greeter/generated", tmp_path / "generated")
    (tmp_path / "app.py").write_text(PROGRAM, "utf-8")
    run(small_environment(tmp_path / "env"), "-m", "PyInstaller", "app.py")
    assert run(tmp_path / "dist/app/app").split() == ["native", "orbit_net.grpcio.aio", "200"]
