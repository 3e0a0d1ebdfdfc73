"""Runs the programs of ``make web-clients``."""

import json
import shutil
import subprocess
from functools import partial
from pathlib import Path

import anyio
import pytest

from orbit_net.server import BoundAddress

TOOLS = Path(__file__).parents[2] / ".venv-web"
PACKAGES = Path(__file__).parents[2] / ".tools/web"
SECONDS = 150


def run(*command, status=0, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=False, **options)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr if status else done.stdout


def program(*names):
    found = next(filter(None, map(shutil.which, names)), None)
    if found is None:
        pytest.skip(f"{Path(names[0]).name} is not installed")
    return found


async def run_against(server, *command, **options):
    """Run a program with the URL of ``server`` as its last argument, and return the JSON that it prints."""
    address = BoundAddress("127.0.0.1:0")
    async with server:
        await server.listen(address)
        output = await anyio.to_thread.run_sync(partial(run, *command, f"http://127.0.0.1:{address.port}", **options))
    return json.loads(output)
