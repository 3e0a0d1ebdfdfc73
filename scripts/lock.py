"""Write the newest versions that fit pyproject.toml into the files of constraints (``make lock``)."""

import json
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
GROUPS = ("dev", "integrations", "bench", "datadog", "docs", "release", "sdks")
HEAD = "# The versions in .venv, for every supported CPython; each has a pure wheel (`make lock`).\n"
MARKERS = {
    "grpcio-observability": "; sys_platform == 'linux'",
    "pygrpc-native": "; sys_platform != 'win32'",
    "pyuwsgi": "; sys_platform != 'win32'",
    "uvloop": "; platform_python_implementation == 'CPython'",
}


def newest(
    *groups: str,
    alone: bool = False,
    kept: Sequence[str] = (),
    python: str = sys.executable,
    options: Sequence[str] = (),
) -> list[str]:
    """Return a pin for each package that the dependency groups need.

    Args:
        groups: Dependency groups of pyproject.toml.
        alone: Leave out this project and its extras.
        kept: Pins that must not change.
        python: The interpreter to resolve for.
        options: More options of ``pip install``.
    """
    command = [sys.executable, "-m", "pip", f"--python={python}", "install", "--quiet", "--dry-run", "--report=-"]
    # The resolver would otherwise try to build old source distributions of grpcio-observability, which fails.
    command += ["--ignore-installed", "--only-binary=grpcio-observability", *options]
    project = [] if alone else [".[cli,compiler,otel,postgres,prometheus,trio]", "pip"]
    wanted = [*(f"--group={group}" for group in groups), *project]
    with tempfile.TemporaryDirectory() as folder:
        constraints = Path(folder, "constraints.txt")
        constraints.write_text("".join(kept), "utf-8")
        done = subprocess.run([*command, "-c", constraints, *wanted], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    packages = (package["metadata"] for package in json.loads(done.stdout)["install"])
    pins = {package["name"].lower().replace("_", "-"): package["version"] for package in packages}
    return [
        f"{name}=={version}{MARKERS.get(name, '')}\n" for name, version in sorted(pins.items()) if name != "orbit-net"
    ]


def names(pins: list[str]) -> set[str]:
    """Return the names of the pinned packages."""
    return {pin.partition("==")[0] for pin in pins}


def write(path: str, head: str, pins: list[str], wanted: set[str]) -> None:
    """Write the pins of the ``wanted`` packages."""
    (ROOT / path).write_text(head + "".join(pin for pin in pins if names([pin]) <= wanted), encoding="utf-8")


if __name__ == "__main__":
    # Resolved together, because grpcio-observability needs one exact grpcio.
    pins = newest(*GROUPS)
    pure = names(newest("pure", kept=pins))  # what a package requires depends on its version
    write("constraints.txt", HEAD, pins, pure)
    head = "# The versions of all other packages in .venv-full and .venv-sdks (`make lock`).\n"
    write("tests/constraints.txt", head, pins, names(pins) - pure)
    web, head = newest("web", alone=True), "# The versions in .venv-web (`make lock`).\n"
    write("tests/web_clients/constraints.txt", head, web, names(web))
    sdks, head = newest("grpclib-sdks", alone=True), "# The versions in .venv-grpclib (`make lock`).\n"
    write("tests/grpclib_sdks/constraints.txt", head, sdks, names(sdks))
    sdks = newest("arista-sdks", alone=True)
    head = "# The versions in .venv-arista (`make lock`).\n"
    write("tests/grpclib_sdks/constraints-arista.txt", head, sdks, names(sdks))
