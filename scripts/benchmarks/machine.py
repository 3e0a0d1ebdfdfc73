"""A description of the benchmark's machine and software, without identifying details."""

from __future__ import annotations

import os
import platform
import re
import subprocess
from contextlib import suppress
from datetime import UTC, datetime
from importlib import metadata
from pathlib import Path

from clusters.etcd import find_etcd

import orbit_net


def describe(pypy: str | None, free_threaded: str | None = None) -> dict[str, str]:
    """Return the date, the machine and the versions, as the page shows them."""
    versions = [f"orbit_net {orbit_net.__version__}", f"{platform.python_implementation()} {platform.python_version()}"]
    if free_threaded:
        versions.append("free-threaded " + subprocess.check_output([free_threaded, "--version"], text=True).strip())
    for name, program in (("PyPy", pypy), ("etcd", find_etcd())):
        if program:
            output = subprocess.check_output([program, "--version"], text=True)
            versions += [f"{name} {number}" for number in re.findall(name + r"\D+([\d.]+)", output)[:1]]
    for name in ("grpcio", "protobuf", "grpclib", "pygrpc-native", "connectrpc", "pysyncobj"):
        with suppress(metadata.PackageNotFoundError):
            versions.append(f"{name} {metadata.version(name)}")
    model, *_ = *re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text("utf-8")), platform.machine()
    return {
        "date": f"{datetime.now(UTC):%Y-%m-%d}",
        "machine": f"{len(os.sched_getaffinity(0))} {model} cores",
        "versions": ", ".join(versions),
    }
