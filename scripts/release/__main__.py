"""Build and check the sdist and the wheel, and test each in a clean environment (``make release``).

Writes both to dist/, with a CycloneDX software bill of materials.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DIST = ROOT / "dist"
VERSIONS = ("3.11", "3.12", "3.13", "3.14", "3.15")

TRIAL = """
import anyio
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.testing import ChannelFor

async def main():
    async with ChannelFor([GrpcHealthService(HealthRegistry())]) as channel:
        assert (await HealthStub(channel).check(HealthCheckRequest())).status.name == "SERVING"

anyio.run(main)
"""


def main() -> int:
    """Return 0 if the release checks pass."""
    run(sys.executable, "-m", "hatchling", "build", "--clean")
    [sdist], [wheel] = DIST.glob("*.tar.gz"), DIST.glob("*.whl")
    version = wheel.name.split("-")[1]
    dated = re.search(
        rf"^## \[{re.escape(version)}\] - \d{{4}}-\d\d-\d\d$", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.MULTILINE
    )
    run(sys.executable, "-m", "twine", "check", "--strict", str(sdist), str(wheel))
    with tempfile.TemporaryDirectory(prefix="orbit-release-") as folder:
        for name, interpreter in interpreters():
            try_out(interpreter, wheel, Path(folder) / name)
            print(f"the wheel works on CPython {name}", flush=True)
        python = try_out(sys.executable, sdist, Path(folder) / "sdist")
        print("the sdist works", flush=True)
        bill = DIST / f"orbit_net-{version}.cdx.json"
        run(sys.executable, "-m", "cyclonedx_py", "environment", "--output-file", str(bill), str(python))
    print(f"wrote the bill of materials {bill.name}")
    if not dated:
        print(f"not to be released yet: CHANGELOG.md has no heading '## [{version}] - YYYY-MM-DD'")
    return 0 if dated else 1


def interpreters() -> list[tuple[str, str]]:
    """Return each supported version of CPython, and its path. A missing one is installed into .tools."""
    find = ["sh", "scripts/find_python.sh"]
    return [(version, subprocess.check_output([*find, version], cwd=ROOT, text=True)) for version in VERSIONS]


def try_out(interpreter: str, package: Path, folder: Path) -> Path:
    """Install into an empty environment, make a call there, and return its interpreter."""
    run(interpreter, "-m", "venv", "--without-pip", str(folder))
    python = folder / "bin" / "python"
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", str(python))
    run(*pip, "install", "-q", "-c", str(ROOT / "constraints.txt"), str(package))
    run(*pip, "check")
    run(str(python), "-W", "error", "-c", TRIAL)
    run(str(folder / "bin" / "orbit-net"), "--version")
    return python


def run(*command: str) -> None:
    """Run a command in the repository root. A failure aborts the release."""
    subprocess.run(command, cwd=ROOT, check=True)


if __name__ == "__main__":
    sys.exit(main())
