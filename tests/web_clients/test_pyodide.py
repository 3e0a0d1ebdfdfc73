"""Our client in Pyodide in Chromium, against a server of another origin.

Pyodide's npm package lists its bundled packages but lacks them. PyPI's pure wheels of the same versions stand in.
"""

import json
import os
import shutil
import threading
from functools import partial
from hashlib import sha256
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import anyio
import pytest
from packaging.utils import parse_wheel_filename

from orbit_net import sync
from orbit_net.cli import main
from orbit_net.compiler import load_protos
from orbit_net.server import WebSettings, current_call
from orbit_net.status import Status
from support.web_clients import PACKAGES, program, run

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
FOLDERS = [ROOT / "docs/examples/library", ROOT / "docs/examples/greeter"]
PROTOS = [folder / f"{folder.name}.proto" for folder in FOLDERS]


def services():
    protos = load_protos(PROTOS, FOLDERS)
    reply = protos.greeter.Reply

    class Library(protos.library.v1.services.LibraryBase):
        async def add_book(self, request):
            self.book, request.id = request, 1
            return request

        async def watch_books(self, request):
            yield self.book

    class Greeter(protos.greeter.services.GreeterBase):
        async def say(self, request):
            if not request.name:
                current_call().abort(Status.INVALID_ARGUMENT, "the name is empty")
            if request.name == "slow":
                await anyio.sleep_forever()
            if request.name == "cancelled?":
                await self.cancelled.wait()
                return reply(text="cancelled")
            return reply(text=f"Hello, {request.name}")

        async def repeat(self, request):
            self.cancelled = cancelled = anyio.Event()
            try:
                for _ in range(10):
                    yield reply(text="a" * 100_000)
                if request.name == "endless":
                    await anyio.sleep_forever()
            finally:
                cancelled.set()

    return [Library(), Greeter()]


def write_packages(folder):
    """Write Pyodide, its bundled wheels, and an index page for each other wheel. Return the bundled packages."""
    shutil.copytree(ROOT / ".tools/node/node_modules/pyodide", folder)
    lock = json.loads((folder / "pyodide-lock.json").read_bytes())
    for wheel in (PACKAGES / "wheels").glob("*.whl"):
        shutil.copy(wheel, folder)
        (name, version, *_), digest = parse_wheel_filename(wheel.name), sha256(wheel.read_bytes()).hexdigest()
        if name in lock["packages"]:
            assert lock["packages"][name]["version"] == str(version)
            lock["packages"][name].update(file_name=wheel.name, sha256=digest)
        else:
            file = {"filename": wheel.name, "url": f"https://files.test/{wheel.name}", "hashes": {"sha256": digest}}
            (folder / name).write_text(json.dumps({"name": name, "files": [file]}), "utf-8")
    (folder / "pyodide-lock.json").write_text(json.dumps(lock), "utf-8")
    return lock["packages"]


def test_micropip_installs_the_wheel_and_each_kind_of_stub_calls_across_origins(tmp_path):
    chromium = program(os.environ.get("CHROMIUM", "chromium"), "chromium-browser", "google-chrome")
    bundled = write_packages(tmp_path / "packages")
    shutil.copy(*(ROOT / "dist").glob("*.whl"), tmp_path)
    includes = [f"-I{folder}" for folder in FOLDERS]
    assert main(["gen", f"--out={tmp_path}/code/generated", *includes, *map(str, PROTOS)]) == 0
    assert main(["gen", f"--out={tmp_path}/code/pb2", "--style=grpcio", *includes, str(PROTOS[1])]) == 0
    shutil.make_archive(tmp_path / "generated", "zip", tmp_path / "code")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as files:
        threading.Thread(target=files.serve_forever, daemon=True).start()
        origin = f"http://localhost:{files.server_port}"
        with sync.Server(services(), web=WebSettings(cors_origins=(origin,))) as server:
            [address] = server.listen("127.0.0.1:0")
            page = (FOLDERS[0] / "python.html").read_text("utf-8")
            (tmp_path / "python.html").write_text(page.replace("localhost:50051", address), "utf-8")
            script, env = Path(__file__).with_name("pyodide.cjs"), {"NODE_PATH": str(PACKAGES / "node_modules")}
            arguments = chromium, tmp_path / "packages", origin, f"http://{address}"
            found = json.loads(run(program("node"), script, *arguments, env=os.environ | env))
        files.shutdown()
    assert "JSPI" in found.pop("unsuspendable")
    assert found == {
        "shown": "1 Opticks\n",
        "calls": {
            "stubs": [["Hello, Ada", "INVALID_ARGUMENT", 1_000_000, "cancelled"]] * 8,
            "failures": ["UNIMPLEMENTED", "DEADLINE_EXCEEDED", "UNAVAILABLE"],
            "anyio": bundled["anyio"]["version"],
        },
        "errors": [],
        "logged": [],
    }
