"""The command line of an etcd member."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from pathlib import Path


def find_etcd() -> str | None:
    """Return the binary: that in $ETCD, or the one on the path."""
    return os.environ.get("ETCD") or shutil.which("etcd")


def etcd_command(binary: str, name: str, directory: Path, client: str, peers: Mapping[str, str]) -> list[str]:
    """Return the command line of the member ``name``. ``client`` and ``peers`` (itself included) are host:port."""
    urls = {member: f"http://{address}" for member, address in peers.items()}
    command = [binary, "--name", name, "--data-dir", str(directory)]
    command += ["--listen-client-urls", f"http://{client}", "--advertise-client-urls", f"http://{client}"]
    command += ["--listen-peer-urls", urls[name], "--initial-advertise-peer-urls", urls[name]]
    command += ["--initial-cluster", ",".join(f"{member}={url}" for member, url in urls.items())]
    return [*command, "--initial-cluster-state", "new", "--log-level", "error"]
