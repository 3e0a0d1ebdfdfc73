"""Obtains grpcio's tests from Debian's source package, and prepares them to run outside gRPC's own build."""

import hashlib
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

FOLDER = Path(__file__).resolve().parents[2] / ".conformance" / "grpcio-1.51.1"
_ARCHIVE = "grpc_1.51.1.orig.tar.gz"
_SHA256 = "b55696fb249669744de3e71acc54a9382bea0dce7cd5ba379b356b12b82d4229"
_RELEASE = "bookworm"
_PROTOS = [
    *(f"src/proto/grpc/testing/{name}.proto" for name in ("empty", "messages", "test")),
    *(f"tests/testing/proto/{name}.proto" for name in ("requests", "services")),
]
_TARGETS = {"google.com:443": "localhost:443", "0.1.1.1:12345": "127.0.0.1:12345"}
"""The outside addresses that the selected tests connect to, and their replacements."""
_SECONDS = 240


def obtain() -> Path:
    """Return the folder that has the packages ``tests`` and ``tests_aio``; download and prepare it if it is missing."""
    root = FOLDER / "suite"
    if not root.exists():
        FOLDER.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=FOLDER) as scratch:
            _prepare(_download(Path(scratch))).rename(root)
    return root


def _download(folder: Path) -> Path:
    """Download the archive from the mirrors of this system, with lists of its own. Nothing is installed."""
    line = f"deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $(REPO_URI) {_RELEASE} main"
    mirrors = _run(folder, "apt-get", "indextargets", "--no-release-info", "--format", line, "Component: main")
    sources = {each for each in mirrors.splitlines() if "/debian/ " in each}
    (folder / "sources.list").write_text("".join(f"{each}\n" for each in sorted(sources)))
    for part in ("lists/partial", "archives/partial"):
        (folder / part).mkdir(parents=True)
    settings = {
        "Dir::State": folder,
        "Dir::State::status": "/dev/null",
        "Dir::Cache": folder,
        "Dir::Etc::sourcelist": folder / "sources.list",
        "Dir::Etc::sourceparts": "/dev/null",
        "APT::Sandbox::User": "root",
        "Debug::NoLocking": 1,
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in settings.items())]
    _run(folder, *apt, "update")
    _run(folder, *apt, "source", "--download-only", "grpc")
    archive = folder / _ARCHIVE
    if hashlib.sha256(archive.read_bytes()).hexdigest() != _SHA256:
        raise OSError(f"{_ARCHIVE} has an unexpected SHA-256")
    return archive


def _prepare(archive: Path) -> Path:
    folder = archive.parent
    wanted = ("*/src/python/grpcio_tests", "*/src/proto/grpc/testing")
    _run(folder, "tar", "xf", archive.name, "--no-same-owner", "--strip-components=1", "--wildcards", *wanted)
    root = folder / "src/python/grpcio_tests"
    shutil.copytree(folder / "src/proto", root / "src/proto")
    for package in ("tests", "tests_aio"):
        (root / package / "__init__.py").write_text("")  # they import gRPC's own test runner
        for path in (root / package / "unit").glob("*.py"):
            text = path.read_text(encoding="utf-8")
            for outside, loopback in _TARGETS.items():
                text = text.replace(outside, loopback)
            path.write_text(text, encoding="utf-8")
    _run(root, sys.executable, "-m", "grpc_tools.protoc", "-I.", "--python_out=.", "--grpc_python_out=.", *_PROTOS)
    return root


def _run(folder: Path, *command: str) -> str:
    return subprocess.check_output(command, cwd=folder, text=True, timeout=_SECONDS)
