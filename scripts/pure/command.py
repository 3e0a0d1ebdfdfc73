"""Build an environment from pure wheels, and run client and server processes in it."""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from .hello import run_hello

LOOPS = ("asyncio", "trio")
_ROOT = Path(__file__).resolve().parents[2]
_PURE_TAG = re.compile(r"^Tag: \S+-none-any$", re.MULTILINE)
_CONVERSATION = Path(__file__).with_name("conversation.py")


def main() -> int:
    """Check the wheel given in the arguments."""
    parser = argparse.ArgumentParser(description="Prove that orbit_net runs without compiled code.")
    parser.add_argument("wheel", type=Path, help="the wheel of orbit_net")
    parser.add_argument("venv", type=Path, help="the environment of make test")
    arguments = parser.parse_args()
    check_environment(arguments.venv)
    print(f"{arguments.venv} holds no compiled code", flush=True)
    with tempfile.TemporaryDirectory() as directory:
        python = _environment(Path(directory), arguments.wheel.resolve())
        run_hello(python.parent, Path(directory))
        print("the README's hello works, from the .proto file on", flush=True)
        for loop in LOOPS:
            _talk(python, loop)
    print(f"a client and a server talked on {' and '.join(LOOPS)}; neither loaded compiled code but Python's own")
    return 0


def check_environment(venv: Path) -> None:
    """Exit if the environment has a shared library, or a package from a wheel that is built for a platform."""
    wheels = list(venv.rglob("*.dist-info/WHEEL"))
    if not wheels:
        sys.exit(f"no packages are installed in {venv}")
    compiled = [path.parent for path in wheels if not _PURE_TAG.search(path.read_text("utf-8"))]
    compiled += [path for path in venv.rglob("*") if path.suffix in {".so", ".pyd", ".dylib"}]
    if compiled:
        sys.exit(f"compiled code in {venv}: {', '.join(sorted(path.name for path in compiled))}")


def _environment(directory: Path, wheel: Path) -> Path:
    """Make a virtual environment from pure wheels only and return its interpreter."""
    wheels = directory / "wheels"
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "-q"]
    # For these tags pip takes no wheel that is built for an interpreter, an ABI or a platform.
    pure = ["--only-binary=:all:", "--platform=any", "--implementation=py", "--abi=none"]
    pins = f"--constraint={_ROOT / 'constraints.txt'}"
    subprocess.run([*pip, "download", *pure, f"--dest={wheels}", pins, f"{wheel}[cli,trio]"], check=True)
    found = sorted(wheels.iterdir())
    venv = directory / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    python = venv / "bin" / "python"
    subprocess.run(
        [*pip, f"--python={python}", "install", "--no-index", "--no-deps", "--no-compile", *found], check=True
    )
    check_environment(venv)
    print(f"installed {len(found)} pure wheels: {', '.join(path.name.split('-')[0] for path in found)}", flush=True)
    return python


def _talk(python: Path, loop: str) -> None:
    # -I: only the new environment and the standard library can be imported.
    this = [str(python), "-I", str(_CONVERSATION)]
    with subprocess.Popen([*this, "serve", loop], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdin is not None
        assert server.stdout is not None
        try:
            address = server.stdout.readline().strip()
            client = subprocess.run([*this, "call", loop, address], timeout=60, check=False)
            server.stdin.close()
            status = server.wait(timeout=60)
        except BaseException:
            server.kill()
            raise
    if client.returncode or status:
        sys.exit(f"on {loop}, the client ended with {client.returncode} and the server with {status}")
