"""The limits of the process, read from files as Linux has them."""

import os
import subprocess
import sys

import pytest

from orbit_net._base.process_memory import ProcessMemory
from orbit_net._rpc.server.memory.budget import worker_count
from orbit_net.errors import ConfigurationError
from orbit_net.server import Server, ServerSettings

MIB = 2**20


def process_with(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(str(text))
    return ProcessMemory(root)


def test_limit_of_an_ancestor_cgroup_applies_and_page_cache_is_not_in_use(tmp_path):
    process = process_with(
        tmp_path,
        {
            "proc/self/cgroup": "0::/pod/container\n",
            "sys/fs/cgroup/pod/container/memory.max": "max\n",
            "sys/fs/cgroup/pod/memory.max": 100 * MIB,
            "sys/fs/cgroup/pod/memory.current": 90 * MIB,
            "sys/fs/cgroup/pod/memory.stat": f"anon 1\ninactive_file {30 * MIB}\nactive_file {10 * MIB}\n",
        },
    )
    assert (process.size, process.share_in_use()) == (100 * MIB, 0.5)


def test_changed_limit_is_noticed_and_an_unreadable_one_stays(tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._base.process_memory._LIMITS_LAST", 0)
    files = {"memory.max": 100 * MIB, "memory.current": 50 * MIB, "memory.stat": "anon 1\n"}
    files = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    process = process_with(tmp_path, {"proc/self/cgroup": "0::/\n", **files})
    limit = tmp_path / "sys/fs/cgroup/memory.max"
    limit.write_text(str(200 * MIB))
    assert (process.share_in_use(), process.size) == (0.25, 200 * MIB)
    limit.unlink()
    assert (process.share_in_use(), process.size) == (0.25, 200 * MIB)
    limit.write_text("max")
    process.share_in_use()
    assert process.size > 200 * MIB


def test_container_of_cgroup_version_1_sees_its_limit_at_the_root(tmp_path):
    process = process_with(
        tmp_path,
        {
            "proc/self/cgroup": "5:cpu:/docker/abc\n4:memory:/docker/abc\n",
            "sys/fs/cgroup/memory/memory.limit_in_bytes": 200 * MIB,
            "sys/fs/cgroup/memory/memory.usage_in_bytes": 50 * MIB,
            "sys/fs/cgroup/memory/memory.stat": "total_inactive_file 0\ntotal_active_file 0\n",
        },
    )
    assert (process.size, process.share_in_use()) == (200 * MIB, 0.25)


def test_version_1_reports_the_limit_of_a_hidden_parent_and_kernel_caches_are_not_in_use(tmp_path):
    files = {
        "proc/self/cgroup": "4:memory:/ecs/task/app\n",
        "sys/fs/cgroup/memory/memory.limit_in_bytes": 2**63 - 4096,
        "sys/fs/cgroup/memory/memory.usage_in_bytes": 190 * MIB,
        "sys/fs/cgroup/memory/memory.kmem.usage_in_bytes": 90 * MIB,
        "sys/fs/cgroup/memory/memory.stat": f"hierarchical_memory_limit {200 * MIB}\n",
    }
    process = process_with(tmp_path, files)
    assert (process.size, process.share_in_use()) == (200 * MIB, 0.5)


@pytest.mark.parametrize(("free_in_pod", "share"), [(80, 0.25), (25, 0.75)])
def test_fewest_free_bytes_decide_and_neither_reclaimable_slab_nor_a_soft_limit_counts(tmp_path, free_in_pod, share):
    files = {
        "proc/self/cgroup": "0::/pod/app\n",
        "sys/fs/cgroup/pod/app/memory.max": 100 * MIB,
        "sys/fs/cgroup/pod/app/memory.high": 10 * MIB,
        "sys/fs/cgroup/pod/app/memory.current": 95 * MIB,
        "sys/fs/cgroup/pod/app/memory.stat": f"slab_reclaimable {70 * MIB}\nslab_unreclaimable {MIB}\n",
        "sys/fs/cgroup/pod/memory.max": 900 * MIB,
        "sys/fs/cgroup/pod/memory.current": (900 - free_in_pod) * MIB,
        "sys/fs/cgroup/pod/memory.stat": "",
    }
    assert process_with(tmp_path, files).share_in_use() == share


@pytest.mark.posix("sysconf")
def test_without_a_cgroup_limit_the_ram_counts(tmp_path):
    files = {"proc/self/cgroup": "4:memory:/\n", "sys/fs/cgroup/memory/memory.limit_in_bytes": 2**63 - 4096}
    process = process_with(tmp_path, files)
    assert 0 < process.size <= os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    assert process.share_in_use() is None


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces RLIMIT_AS")
def test_default_budget_is_a_quarter_of_the_address_space():
    program = """
import resource
resource.setrlimit(resource.RLIMIT_AS, (2**30, 2**30))
from orbit_net.server import Server
memory = Server([])._context.memory
print(memory.limit, 0 < memory._process.share_in_use() < 1)
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == [str(2**28), "True"]


@pytest.mark.posix("sysconf")
def test_workers_divide_the_default_budget():
    whole = Server([])._context.memory.limit
    token = worker_count.set(4)
    try:
        assert Server([])._context.memory.limit == whole // 4
    finally:
        worker_count.reset(token)


@pytest.mark.parametrize("value", [0, -1, 1.5, "1 GiB"])
def test_invalid_budget_is_rejected(value):
    with pytest.raises(ConfigurationError, match="max_request_memory"):
        ServerSettings(max_request_memory=value)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize(("machine", "allowed", "free"), [(0, 50, 0), (80, 50, 40), (20, 50, 20), (80, 10, 0)])
def test_free_swap_is_what_both_the_machine_and_the_cgroup_have_left(tmp_path, version, machine, allowed, free):
    if version == 1:
        group, folder = "4:memory:/", "sys/fs/cgroup/memory"
        sizes = {"limit_in_bytes": 100, "usage_in_bytes": 99}
        sizes |= {"memsw.limit_in_bytes": 100 + allowed, "memsw.usage_in_bytes": 109}
    else:
        group, folder = "0::/", "sys/fs/cgroup"
        sizes = {"max": 100, "current": 99, "swap.max": allowed, "swap.current": 10}
    files = {f"{folder}/memory.{name}": size * MIB for name, size in sizes.items()}
    files |= {f"{folder}/memory.stat": "", "proc/self/cgroup": group, "proc/meminfo": f"SwapFree: {machine * 1024} kB"}
    assert process_with(tmp_path, files).free_swap() == free * MIB


@pytest.mark.parametrize(
    ("group", "setting"),
    [
        ("0::/pod/app", "memory.swap.max"),
        ("0::/pod/app", "pod/app/memory.swap.max"),
        ("4:memory:/", "memory/memory.swappiness"),
    ],
)
def test_forbidden_swap_is_not_free(tmp_path, group, setting):
    cgroups = {setting: 0, "memory.swap.current": 0, "pod/app/memory.swap.current": 0}
    cgroups |= {"pod/memory.max": MIB, "pod/memory.current": MIB, "pod/memory.stat": ""}
    cgroups |= {"memory/memory.limit_in_bytes": MIB, "memory/memory.usage_in_bytes": MIB, "memory/memory.stat": ""}
    files = {f"sys/fs/cgroup/{name}": content for name, content in cgroups.items()}
    files |= {"proc/self/cgroup": group, "proc/meminfo": "SwapFree: 1024 kB"}
    assert process_with(tmp_path, files).free_swap() == 0
