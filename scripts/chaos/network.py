"""Hosts in separate network namespaces, with packet delay, loss and partitions.

This process forwards packets between the hosts' TUN devices, so netem is not needed and the machine's network is
unchanged. Control traffic uses Unix sockets, which partitions do not affect.
"""

from __future__ import annotations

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
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final, Self

_TUNSETIFF: Final = 0x400454CA
_TUN_WITHOUT_HEADER: Final = 0x0001 | 0x1000
_PACKET: Final = 65_536


def missing() -> str | None:
    """Return what this machine lacks for namespaces."""
    if os.geteuid() != 0:
        return "root"
    if shutil.which("ip") is None:
        return "the command ip: install iproute2"
    return None if Path("/dev/net/tun").exists() else "/dev/net/tun"


class Network:
    """``hosts`` by name have the addresses 10.0.0.1, 10.0.0.2 … Leaving the block removes them."""

    _numbers = count()

    def __init__(self, names: Sequence[str], *, seed: int = 1) -> None:
        self.hosts: dict[str, str] = {name: f"10.0.0.{number}" for number, name in enumerate(names, 1)}
        self.delay = (0.0, 0.0)
        """Minimum and maximum of the random packet delay, in seconds."""
        self.loss = 0.0
        """The share of the packets that are lost."""
        self._cuts: set[frozenset[bytes]] = set()
        self._random = random.Random(seed)
        self._id = f"orbit-{os.getpid()}-{next(self._numbers)}"
        self._devices: dict[bytes, int] = {}
        self._thread = threading.Thread(target=self._run, name="network", daemon=True)
        self._over = False

    def __enter__(self) -> Self:
        try:
            for name, address in self.hosts.items():
                self._devices[_packed(address)] = self._add(self._namespace(name), address)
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

    def cut(self, one: str, other: str) -> None:
        """Lose all packets between two hosts until :meth:`heal`."""
        self._cuts.add(frozenset((_packed(self.hosts[one]), _packed(self.hosts[other]))))

    def heal(self) -> None:
        """Remove all partitions."""
        self._cuts.clear()

    def _namespace(self, name: str) -> str:
        return f"{self._id}-{name}"

    def _add(self, namespace: str, address: str) -> int:
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        # A device that moves into a namespace keeps its end here.
        made = fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"orbit%d", _TUN_WITHOUT_HEADER))
        name = made[:16].rstrip(b"\0").decode()
        _ip("netns", "add", namespace)
        _ip("link", "set", name, "netns", namespace)
        for command in (f"addr add {address}/24 dev {name}", f"link set {name} up", "link set lo up"):
            _ip("-n", namespace, *command.split())
        return device

    def _remove(self) -> None:
        for device in self._devices.values():
            os.close(device)
        for name in self.hosts:
            subprocess.run(["ip", "netns", "del", self._namespace(name)], stderr=subprocess.DEVNULL, check=False)

    def _run(self) -> None:
        """Forward packets until stopped."""
        late: list[tuple[float, int, int, bytes]] = []
        numbers = count()
        devices = list(self._devices.values())
        while not self._over:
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
        if self._cuts and frozenset((packet[12:16], packet[16:20])) in self._cuts:
            return True
        return bool(self.loss) and self._random.random() < self.loss


def _packed(address: str) -> bytes:
    return bytes(map(int, address.split(".")))


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)


def _write(device: int, packet: bytes) -> None:
    with suppress(BlockingIOError):  # a full queue loses packets, as anywhere
        os.write(device, packet)
