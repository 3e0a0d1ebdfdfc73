"""Listening in the networks that containers have. Each is a private network namespace, with its own hosts file."""

import json
import platform
import shutil
import subprocess
import sys

import pytest

from support.timeouts import HANG

pytestmark = [pytest.mark.slow, pytest.mark.once]

UNSHARE = ["unshare", "--map-root-user", "--net", "--mount"]
OFF = "echo 1 > /proc/sys/net/ipv6/conf/{}/disable_ipv6"
LINK = "ip link add e0 type veth peer name e1; ip link set e0 up"
IPV4 = "ip addr add 192.0.2.2/24 dev e0"
IPV6 = "ip addr add 2001:db8::2/64 dev e0 nodad"
NO_HOSTS = "mount --bind /dev/null /etc/hosts; mount --bind /dev/null /etc/resolv.conf"

NETWORKS = {
    "loopback": ([], "6", "46", "46"),
    "loopback without IPv6": ([OFF.format("all")], "4", "4", "4"),
    "IPv4 with ::1": ([OFF.format("default"), LINK, IPV4], "46", "4", "4"),
    "IPv4": ([OFF.format("all"), LINK, IPV4], "4", "4", "4"),
    "IPv6": ([LINK, IPV6], "6", "6", "6"),
    "both": ([LINK, IPV4, IPV6], "6", "46", "46"),
    "both without ::1": ([LINK, IPV4, IPV6, "ip addr del ::1/128 dev lo"], "6", "4", "46"),
    "no hosts file": ([NO_HOSTS], "6", "46", "46"),
}
"""The set-up, and the IP versions that reach ``[::]``, ``localhost`` and ``*``."""

PROGRAM = """
import json, socket, sys
import anyio
from orbit_net.grpclib.server import Server as GrpclibServer
from orbit_net.server import BoundAddress, Server

def connects(host, port):
    try:
        socket.create_connection((host, port)).close()
    except OSError:
        return False
    return True

async def versions(*hosts, prepare=str):
    port = 0
    async with Server([]) as server:
        for host in hosts:
            targets = await server.listen(prepare(f"{host}:{port}"))
            port = int(targets[0].rpartition(":")[2])
        return "4" * connects("127.0.0.1", port) + "6" * (connects("::1", port) or connects("2001:db8::2", port))

async def main():
    everything = await versions("[::]", "0.0.0.0")
    assert "4" in everything
    assert await versions("0.0.0.0", "[::]") == everything
    assert await versions("[::]", prepare=BoundAddress) == everything
    assert "4" in await versions("localhost", prepare=BoundAddress)
    assert "4" not in await versions("ipv6:[::]")
    assert await versions("127.0.0.1") == "4"
    if sys.argv[2] == "IPv4 with ::1":
        assert await versions("[::1]") == "6"
    if not sys.argv[2].startswith("IPv4"):
        async with Server([]) as first, Server([]) as second:
            [target] = await first.listen("127.0.0.1:0")
            await second.listen(target.replace("127.0.0.1", "[::]"))
    if sys.argv[2] == "loopback without IPv6":
        assert await versions("[::]", "localhost") == "4"
        async with Server([]) as server:
            assert (await server.listen("[::]:0", reuse_port=True))[0].startswith("[::]")
    if sys.argv[2] != "no hosts file":
        async with GrpclibServer([]) as adapter:
            await adapter.start("localhost", 0)
    print(json.dumps([await versions("[::]"), await versions("localhost"), await versions("*")]))

anyio.run(main, backend=sys.argv[1])
"""


@pytest.fixture(scope="module")
def namespaces():
    if platform.libc_ver()[0] != "glibc":
        pytest.skip("not applicable: network namespaces and this resolver are those of Linux with glibc")
    probe = [*UNSHARE, "sh", "-ec", f"{LINK}; {IPV6}; {OFF.format('all')}; {NO_HOSTS}"]
    if not shutil.which("unshare") or subprocess.run(probe, capture_output=True, check=False).returncode:
        pytest.skip("needs unshare, ip and the permission to create network namespaces")


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
@pytest.mark.parametrize("network", NETWORKS)
def test_server_starts_and_stays_ipv6_only_wherever_it_has_ipv6(namespaces, network, loop, tmp_path):
    steps, *expected = NETWORKS[network]
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.1 localhost\n::1 localhost\n", "utf-8")
    script = "; ".join(['mount --bind "$0" /etc/hosts', "ip link set lo up", *steps, 'exec "$@"'])
    command = [*UNSHARE, "sh", "-ec", script, hosts, sys.executable, "-Werror", "-c", PROGRAM, loop, network]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == expected


LATE_NETWORK = """
import socket, subprocess, sys
import anyio
from orbit_net.server import Server

async def main():
    async with Server([]) as server:
        [target] = await server.listen("[::]:0")
        subprocess.run(["sh", "-ec", sys.argv[1]], check=True)
        for host in ("127.0.0.1", "192.0.2.2"):
            if socket.socket().connect_ex((host, int(target.rpartition(":")[2]))) == 0:
                print(host)

anyio.run(main)
"""


@pytest.mark.parametrize(
    ("before", "reachable"), [("true", []), (f"ip link set lo up; {OFF.format('all')}", ["127.0.0.1"])]
)
def test_ipv4_network_that_comes_up_later_does_not_reach_the_ipv6_wildcard(namespaces, before, reachable):
    later = f"ip link set lo up; {LINK}; {IPV4}"
    command = [*UNSHARE, "sh", "-ec", f'{before}; exec "$@"', "sh", sys.executable, "-c", LATE_NETWORK, later]
    assert subprocess.check_output(command, text=True, timeout=HANG).split() == reachable
