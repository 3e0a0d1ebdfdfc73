"""Corruption of stored data by bit flips."""

from __future__ import annotations

import random
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import anyio

from chaos.scenario import HANG
from orbit_net.errors import StorageCorrupted


def flip(directory: Path, chance: random.Random, names: str = "*") -> Callable[[], object]:
    """Flip one bit of a file in a directory; return a function that restores it."""
    files = sorted(path for path in directory.glob(names) if path.is_file() and path.stat().st_size)
    path = chance.choices(files, [file.stat().st_size for file in files])[0]
    before = path.read_bytes()
    place = chance.randrange(8 * len(before))
    changed = bytearray(before)
    changed[place // 8] ^= 1 << place % 8
    path.write_bytes(changed)
    return partial(path.write_bytes, before)


def misread(directory: Path, load: Callable[[Path], Any], times: int, chance: random.Random) -> list[str]:
    """Load copies of a directory with one flipped bit each; return the cases of silent corruption.

    A flip in unused data is acceptable if the content is intact.
    """
    memory = Path("/dev/shm")  # a thousand syncs cost nothing there
    with tempfile.TemporaryDirectory(dir=memory if memory.is_dir() else None) as folder:
        copy = Path(folder) / "copy"
        shutil.copytree(directory, copy)
        whole = load(copy)
        wrong = []
        for number in range(times):
            shutil.rmtree(copy)
            shutil.copytree(directory, copy)
            flip(copy, chance)
            try:
                if load(copy) != whole:
                    wrong.append(f"the flipped bit {number} of {directory.name} was accepted")
            except StorageCorrupted:
                pass
    return wrong


async def started(command: Sequence[str], advice: str) -> list[str]:
    """Start a node with a corrupt log; report a violation unless it exits with recovery advice."""
    try:
        ended = await anyio.to_thread.run_sync(
            lambda: subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False)
        )
    except subprocess.TimeoutExpired:
        return ["a node started with a corrupt log"]
    if ended.returncode and "StorageCorrupted" in ended.stderr and advice in ended.stderr:
        return []
    return [f"a node with a corrupt log exited with {ended.returncode}: {ended.stderr[-300:]!r}"]
