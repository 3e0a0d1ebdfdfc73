"""The CPU quota and the default number of workers, from fake files of the kernel."""

import logging
import os

import anyio
import pytest

from orbit_net._base.cpu_quota import cpu_quota
from orbit_net._rpc.server import supervisor
from orbit_net.server import Server, serve_workers


def version_1(folder, quota):
    return {f"{folder}/cpu.cfs_quota_us": quota, f"{folder}/cpu.cfs_period_us": 100_000}


DOCKER = "30 20 0:26 /docker/a /sys/fs/cgroup/cpu,cpuacct ro master:9 - cgroup cgroup rw,cpu,cpuacct"
UNIFIED = "30 20 0:26 / /sys/fs/cgroup/unified ro - cgroup2 cgroup rw"
CASES = {
    "v2": ("0::/", "", {"cpu.max": "150000 100000"}, 1.5),
    "v2 unlimited": ("0::/", "", {"cpu.max": "max 100000"}, None),
    "v2 nested": ("0::/a/b", "", {"cpu.max": "4 1", "a/cpu.max": "2 1", "a/b/cpu.max": "3 1"}, 2),
    "v2 elsewhere": ("0::/a", UNIFIED, {"unified/a/cpu.max": "2 1"}, 2),
    "outside the namespace": ("0::/../a", "", {"cpu.max": "1 1"}, None),
    "v1 unlimited": ("3:cpu:/", "", version_1("cpu", -1), None),
    "v1 nested": ("3:cpu:/a/b\n0::/", "", version_1("cpu/a", 50_000) | version_1("cpu/a/b", -1), 0.5),
    "v1 in a container": ("3:cpu,cpuacct:/docker/a/b", DOCKER, version_1("cpu,cpuacct/b", 200_000), 2),
    "another controller": ("3:cpuset:/a", "", version_1("cpu/a", 100_000), None),
    "malformed": ("what\n0::/a", "what", {"cpu.max": "1 0", "a/cpu.max": ""}, None),
}


@pytest.mark.parametrize(("groups", "mounts", "files", "expected"), CASES.values(), ids=CASES)
def test_quota_is_the_lowest_of_the_cgroup_and_its_ancestors(tmp_path, groups, mounts, files, expected):
    files = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    files |= {"proc/self/cgroup": groups, "proc/self/mountinfo": mounts}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert cpu_quota(tmp_path) == expected


def test_system_without_cgroups_has_no_quota(tmp_path):
    assert cpu_quota(tmp_path) is None


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.posix("serve_workers")
@pytest.mark.parametrize(
    ("quota", "workers", "expected"), [(None, None, 3), (8, None, 3), (1.5, None, 2), (0.1, None, 1), (1, 2, 2)]
)
async def test_only_a_quota_below_the_cpu_count_lowers_the_default_workers(
    monkeypatch, caplog, quota, workers, expected
):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2}, raising=False)
    monkeypatch.setattr(supervisor, "cpu_quota", lambda: quota)
    caplog.set_level(logging.INFO, "orbit_net.server")
    servers = []

    def factory():
        servers.append(Server([]))
        return servers[-1]

    async def serve(task_status):
        await serve_workers(factory, "127.0.0.1:0", workers=workers, threads=True, task_status=task_status)

    async with anyio.create_task_group() as tasks:
        await tasks.start(serve)
        tasks.cancel_scope.cancel()
    assert len(servers) == expected
    if workers is None:
        assert f"workers is {expected}" in caplog.text
        assert ("CPU quota" in caplog.text) == (expected < 3)
