"""Hosts in separate network namespaces, with packet delay, loss and partitions.

This process forwards packets between the hosts' TUN devices, so netem is not needed and the machine's network is
unchanged. Control traffic uses Unix sockets, which partitions do not affect.
"""

from __future__ import annotations

import ctypes
import fcntl
import heapq
import os
import random
import select
import shutil
import struct
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Final, Self

_TUNSETIFF: Final = 0x400454CA
_TUN_WITHOUT_HEADER: Final = 0x0001 | 0x1000
_PACKET: Final = 65_536
_NAMESPACES: Final = Path("/var/run/netns")
_CLONE_NEWNS: Final = 0x0002_0000
_CLONE_NEWNET: Final = 0x4000_0000


def missing() -> str | None:
    """Return what this machine lacks for namespaces."""
    if os.geteuid() != 0:
        return "root"
    if shutil.which("ip") is None:
        return "the command ip: install iproute2"
    return None if Path("/dev/net/tun").exists() else "/dev/net/tun"


def isolate(hosts_file: Path) -> None:
    """Move this process for good into network and mount namespaces of its own, where ``hosts_file`` is /etc/hosts.

    Call it before any thread starts. Threads and processes that start later share the namespaces.
    """
    _libc("unshare", _CLONE_NEWNS | _CLONE_NEWNET)
    hosts_file.write_text("127.0.0.1 localhost\n", "ascii")
    _NAMESPACES.mkdir(exist_ok=True)
    for arguments in (
        ["--make-rprivate", "/"],
        ["--bind", hosts_file, "/etc/hosts"],
        ["-t", "tmpfs", "tmpfs", _NAMESPACES],  # so that a run which is killed leaves no names behind
    ):
        subprocess.run(["mount", *arguments], check=True)
    _ip("link", "set", "lo", "up")
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]  # no proxy can be reached from here


class Network:
    """``hosts`` by name have the addresses 10.0.0.1, 10.0.0.2 … Leaving the block removes them.

    With ``hosts_file``, this process is isolated (:func:`isolate`) and is itself the first host, and names resolve.
    """

    _numbers = count()

    def __init__(self, names: Sequence[str], *, seed: int = 1, hosts_file: Path | None = None) -> None:
        self.hosts: dict[str, str] = {name: f"10.0.0.{number}" for number, name in enumerate(names, 1)}
        self.delay = (0.0, 0.0)
        """Minimum and maximum of the random packet delay, in seconds."""
        self.loss = 0.0
        """The share of the packets that are lost."""
        self._cuts: set[frozenset[bytes]] = set()
        self._blocked: set[tuple[bytes, bytes]] = set()
        self._hosts_file = hosts_file
        self._addresses = (f"10.0.0.{number}" for number in count(len(names) + 1))
        self._namespaces: list[str] = []
        self._opened: list[int] = []
        self._random = random.Random(seed)
        self._id = f"orbit-{os.getpid()}-{next(self._numbers)}"
        self._devices: dict[bytes, int] = {}
        self._thread = threading.Thread(target=self._run, name="network", daemon=True)
        self._over = False

    def __enter__(self) -> Self:
        if self._hosts_file is not None:
            isolate(self._hosts_file)
        try:
            for index, name in enumerate(self.hosts):
                self._add(name, is_here=self._hosts_file is not None and index == 0)
        except BaseException:
            self._remove()
            raise
        self._thread.start()
        return self

    def __exit__(self, *details: object) -> None:
        self._over = True
        self._thread.join()
        self._remove()

    def inside(self, name: str) -> list[str]:
        """Return the command prefix that runs a program on a host."""
        return ["ip", "netns", "exec", self._namespace(name)]

    @contextmanager
    def entered(self, name: str) -> Iterator[None]:
        """Move the calling thread to a host during the block, so that the processes which it starts run there."""
        with open("/proc/thread-self/ns/net") as own, open(_NAMESPACES / self._namespace(name)) as other:
            _libc("setns", other.fileno(), _CLONE_NEWNET)
            try:
                yield
            finally:
                _libc("setns", own.fileno(), _CLONE_NEWNET)

    def unplug(self, name: str) -> None:
        """Lose all packets from and to a host for good, as after a power cut."""
        del self._devices[_packed(self.hosts[name])]

    def replace(self, name: str) -> None:
        """Give the name of an unplugged host to a new one, which has another address."""
        self.hosts[name] = next(self._addresses)
        self._add(name)

    def block(self, name: str, port: int) -> None:
        """Lose the packets that other hosts send to a port, until :meth:`heal`."""
        self._blocked.add((_packed(self.hosts[name]), port.to_bytes(2)))

    def cut(self, one: str, other: str) -> None:
        """Lose all packets between two hosts until :meth:`heal`."""
        self._cuts.add(frozenset((_packed(self.hosts[one]), _packed(self.hosts[other]))))

    def heal(self) -> None:
        """Remove all partitions and blocks."""
        self._cuts.clear()
        self._blocked.clear()

    def _namespace(self, name: str) -> str:
        return f"{self._id}-{name}-{self.hosts[name]}"

    def _add(self, host: str, *, is_here: bool = False) -> None:
        address, namespace = self.hosts[host], self._namespace(host)
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        self._opened.append(device)
        # A device that moves into a namespace keeps its end here.
        made = fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"orbit%d", _TUN_WITHOUT_HEADER))
        name = made[:16].rstrip(b"\0").decode()
        if not is_here:
            _ip("netns", "add", namespace)
            self._namespaces.append(namespace)
            _ip("link", "set", name, "netns", namespace)
        for command in (f"addr add {address}/24 dev {name}", f"link set {name} up", "link set lo up"):
            _ip(*(() if is_here else ("-n", namespace)), *command.split())
        self._devices[_packed(address)] = device
        if self._hosts_file is not None:
            # In place, since the mount holds the inode, and without truncating, so that no lookup finds it empty.
            with self._hosts_file.open("r+", encoding="ascii") as file:
                file.write(
                    "".join(f"{one:15} {name}\n" for name, one in {"localhost": "127.0.0.1", **self.hosts}.items())
                )

    def _remove(self) -> None:
        for device in self._opened:
            os.close(device)
        for namespace in self._namespaces:
            subprocess.run(["ip", "netns", "del", namespace], stderr=subprocess.DEVNULL, check=False)

    def _run(self) -> None:
        """Forward packets until stopped."""
        late: list[tuple[float, int, int, bytes]] = []
        numbers = count()
        while not self._over:
            devices = list(self._devices.values())
            wait = min(0.1, max(0.0, late[0][0] - time.monotonic())) if late else 0.1
            for device in select.select(devices, (), (), wait)[0]:
                packet = os.read(device, _PACKET)
                target = self._devices.get(packet[16:20])
                if target is None or self._loses(packet):
                    continue
                if self.delay[1]:
                    due = time.monotonic() + self._random.uniform(*self.delay)
                    heapq.heappush(late, (due, next(numbers), target, packet))
                else:
                    _write(target, packet)
            while late and late[0][0] <= time.monotonic():
                _write(*heapq.heappop(late)[2:])

    def _loses(self, packet: bytes) -> bool:
        if packet[12:16] not in self._devices:
            return True
        if self._blocked:
            tcp_header = 4 * (packet[0] & 0xF)
            if (packet[16:20], packet[tcp_header + 2 : tcp_header + 4]) in self._blocked:
                return True
        if self._cuts and frozenset((packet[12:16], packet[16:20])) in self._cuts:
            return True
        return bool(self.loss) and self._random.random() < self.loss


def _packed(address: str) -> bytes:
    return bytes(map(int, address.split(".")))


def _libc(function: str, *arguments: int) -> None:
    """Make a system call that :mod:`os` has only from Python 3.12."""
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise OSError(ctypes.get_errno(), f"{function} failed: {os.strerror(ctypes.get_errno())}")


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)


def _write(device: int, packet: bytes) -> None:
    with suppress(BlockingIOError):  # a full queue loses packets, as anywhere
        os.write(device, packet)
