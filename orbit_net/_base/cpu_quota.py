"""The CPU quota of this process's cgroup, which ``docker --cpus`` and Kubernetes' CPU limits set. See cgroups(7)."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator


def cpu_quota(root: Path = Path("/")) -> float | None:
    """Return the lowest quota, in CPUs, of the process's cgroup and its visible ancestors. None if there is none."""
    quotas: list[float | None] = []
    for line in _read(root / "proc/self/cgroup").splitlines():
        controllers, _, group = line.partition(":")[2].partition(":")
        is_version_1 = bool(controllers)
        if is_version_1 and "cpu" not in controllers.split(","):
            continue
        mount, below = _locate(root, PurePosixPath(group), is_version_1=is_version_1)
        if ".." in below.parts:  # outside the cgroup namespace, so the visible quotas are those of other processes
            continue
        quotas += [_quota_in(mount / each, is_version_1=is_version_1) for each in (below, *below.parents)]
    return min((quota for quota in quotas if quota is not None), default=None)


def _locate(root: Path, group: PurePosixPath, *, is_version_1: bool) -> tuple[Path, PurePosixPath]:
    """Return the mount point of a cgroup's hierarchy, and the cgroup's path below it."""
    for subtree, mount in _mounts(root, is_version_1=is_version_1):
        if group.is_relative_to(subtree):
            return root / mount.lstrip("/"), group.relative_to(subtree)
    usual = "sys/fs/cgroup/cpu" if is_version_1 else "sys/fs/cgroup"
    return root / usual, group.relative_to(group.anchor)


def _mounts(root: Path, *, is_version_1: bool) -> Iterator[tuple[str, str]]:
    """Yield each mounted subtree of the CPU's hierarchy with its mount point. A container mounts only its own."""
    for line in _read(root / "proc/self/mountinfo").splitlines():
        match line.split():
            case [_, _, _, subtree, mount, *_, "-", "cgroup2", _, _] if not is_version_1:
                yield subtree, mount
            case [_, _, _, subtree, mount, *_, "-", "cgroup", _, options] if is_version_1:
                if "cpu" in options.split(","):
                    yield subtree, mount


def _quota_in(folder: Path, *, is_version_1: bool) -> float | None:
    if is_version_1:
        fields = [_read(folder / "cpu.cfs_quota_us"), _read(folder / "cpu.cfs_period_us")]
    else:
        fields = _read(folder / "cpu.max").split()
    with suppress(ValueError):  # without a quota, version 2 has "max", and version 1 has -1
        quota, period = map(int, fields)
        if quota > 0 and period > 0:
            return quota / period
    return None


def _read(path: Path) -> str:
    """Return a file of the kernel, or "" if it is unreadable. That waits for no disk, so an event loop may do it."""
    try:
        with path.open("rb", buffering=0) as file:
            return os.fsdecode(file.readall())
    except OSError:
        return ""
