"""Run the Connect conformance suite against our server and our client, on asyncio and on trio, and through ASGI.

The server and the client get all protocols, and the ASGI application under uvicorn those that HTTP/1.1 carries.

Usage: ``python scripts/connect_conformance [--mode MODE] [--loop LOOP] [options of connectconformance]``.

Go builds the suite at the first run. The suite uses only 127.0.0.1; where the system allows it, each run also has a
network namespace with no other interface.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path

_MODULE = "connectrpc.com/conformance"
_VERSION = "v1.0.7"
_HERE = Path(__file__).resolve().parent
_FOLDER = _HERE.parents[1] / ".conformance" / f"connect-{_VERSION}"
_RUNNER = _FOLDER / "connectconformance"
_NAMESPACE = ("unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
_MODES = ("server", "client", "asgi")
_SECONDS = 600


def main() -> int:
    """Return the exit status: 0 also where the suite cannot be obtained, except in CI."""
    parser = argparse.ArgumentParser(prog="connect_conformance", description=__doc__, allow_abbrev=False)
    parser.add_argument("--mode", choices=_MODES, action="append", help="default: all")
    parser.add_argument("--loop", choices=("asyncio", "trio"), action="append", help="default: both")
    options, others = parser.parse_known_args()
    try:
        protos = _obtain()
    except (OSError, subprocess.SubprocessError) as error:
        print(f"not available here: the Connect conformance suite (needs Go and its registry): {error}")
        return 1 if os.environ.get("CI") else 0
    generate = [sys.executable, "-m", "orbit_net.cli", "gen", f"--out={_FOLDER / 'generated'}", "--on-path", protos]
    subprocess.run(generate, check=True, stdout=subprocess.DEVNULL, timeout=_SECONDS)
    prefix = _isolation()
    runs = product(options.mode or _MODES, options.loop or ("asyncio", "trio"))
    runs = [run for run in runs if run != ("asgi", "trio")]  # uvicorn runs only on asyncio
    # Two at a time: many cases wait for a delay or a deadline.
    with ThreadPoolExecutor(2) as pool:
        passed = list(pool.map(lambda run: _run(prefix, *run, others), runs))
    return 0 if all(passed) else 1


def _obtain() -> str:
    """Build the runner unless it is there, and return the folder of the suite's protos."""
    _FOLDER.mkdir(parents=True, exist_ok=True)
    if not _RUNNER.exists():
        _go("install", f"{_MODULE}/cmd/connectconformance@{_VERSION}")
    return str(Path(json.loads(_go("mod", "download", "-json", f"{_MODULE}@{_VERSION}"))["Dir"], "proto"))


def _go(*arguments: str) -> bytes:
    environment = {**os.environ, "GOBIN": str(_FOLDER)}
    return subprocess.check_output(["go", *arguments], cwd=_FOLDER, env=environment, timeout=_SECONDS)


def _isolation() -> tuple[str, ...]:
    """Return the command prefix that leaves a program only loopback; empty where the system has none."""
    try:
        subprocess.run([*_NAMESPACE, "true"], check=True, capture_output=True, timeout=_SECONDS)
    except (OSError, subprocess.SubprocessError):
        print("no network namespace is available: running on this machine's loopback interface")
        return ()
    return _NAMESPACE


def _run(prefix: tuple[str, ...], mode: str, loop: str, options: list[str]) -> bool:
    """Run the cases of one mode on one event loop, print the result, and return whether all have passed."""
    side, argument = ("server", mode) if mode == "asgi" else (mode, loop)
    features = _HERE / ("asgi.yaml" if mode == "asgi" else "features.yaml")
    suite = [_RUNNER, f"--conf={features}", f"--mode={side}", "--max-servers=1", *options]
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    environment["PYTHONPATH"] = os.pathsep.join(map(str, (_FOLDER / "generated", _HERE.parents[1])))
    started = time.monotonic()
    result = subprocess.run(
        [*prefix, *suite, "--", sys.executable, _HERE / f"{side}.py", argument],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=_SECONDS,
        check=False,
    )
    print(f"{mode} on {loop}, {time.monotonic() - started:.0f} s:\n{result.stdout.strip()}", flush=True)
    return result.returncode == 0


if __name__ == "__main__":
    sys.exit(main())
