"""The simulated disk: synced data survives power loss, and other data may not."""

from collections import Counter
from pathlib import Path

import anyio
import pytest
from anyio import to_thread

from orbit_net._transports.common.wal import LocalFiles
from support.simulation import Pace, World

pytestmark = pytest.mark.once

ROOT = Path("/data")


class Machine:
    """One host whose process does what a test says, with the disk in its hands."""

    def __init__(self, world):
        self.world = world
        self.host = self.world.host("a")
        self.disk = self.host.disk
        self.host.boot(anyio.sleep_forever)
        self.disk.make_directory(ROOT)
        self.disk.sync_directory(Path("/"))

    def restart(self, end="crash"):
        """End the process, and begin another."""
        self.world.run(self.host.now + 1e-6)
        getattr(self.host, end)()
        self.host.boot(anyio.sleep_forever)

    def read(self, name):
        """Return the content of a file, or None."""
        if name not in self.disk.names(ROOT):
            return None
        file = self.disk.open(ROOT / name)
        return file.read(0, file.size())


def machines(count):
    """Yield machines, each of a world with another seed."""
    for seed in range(count):
        with World(seed) as world:
            yield Machine(world)


@pytest.fixture
def machine():
    """A machine with an empty directory."""
    with World(1) as world:
        yield Machine(world)


def behaviour(files, root):
    """Do some of everything, and return what can be seen of it."""
    seen = []
    files.make_directory(root / "x")
    file = files.open(root / "x" / "one", create=True)
    file.write(0, b"hello world")
    file.write(6, b"there")
    file.truncate(8)
    file.write(10, b"!")
    seen += [file.size(), file.read(0, 100), file.read(3, 2), file.read(50, 2)]
    file.sync()
    file.close()
    files.rename(root / "x" / "one", root / "x" / "two")
    files.open(root / "x" / "three", create=True).close()
    files.sync_directory(root / "x")
    seen.append(sorted(files.names(root / "x")))
    for attempt in (
        lambda: files.make_directory(root / "x"),
        lambda: files.make_directory(root / "y" / "z"),
        lambda: files.open(root / "x" / "one"),
        lambda: files.remove(root / "x" / "one"),
        lambda: files.rename(root / "x" / "one", root / "x" / "four"),
        lambda: files.names(root / "y"),
        lambda: file.size(),
    ):
        with pytest.raises(OSError) as info:  # noqa: PT011 - its type and number are compared
            attempt()
        seen.append((type(info.value), info.value.errno))
    lock = files.lock(root / "lock")
    with pytest.raises(BlockingIOError):
        files.lock(root / "lock")
    seen.append(lock.held())
    files.remove(root / "lock")
    seen.append(lock.held())
    other = files.lock(root / "lock")
    seen += [other.held(), lock.held()]
    lock.release()
    other.release()
    files.lock(root / "lock").release()
    files.open(root / "x" / "two", create=True).close()
    seen.append(files.open(root / "x" / "two").size())
    return seen


@pytest.mark.posix("removing an open file")
def test_simulated_disk_gives_the_results_and_errors_of_a_real_one(machine, tmp_path):
    assert behaviour(machine.disk, ROOT) == behaviour(LocalFiles(), tmp_path)


def test_simulated_power_loss_keeps_synced_data_and_may_damage_the_rest():
    ends = Counter()
    for machine in machines(60):
        file = machine.disk.open(ROOT / "log", create=True)
        file.write(0, b"a" * 1000)
        file.sync()
        machine.disk.sync_directory(ROOT)
        file.write(1000, b"b" * 3000)
        machine.disk.open(ROOT / "new", create=True).sync()
        machine.restart()
        content = machine.read("log")
        assert content[:1000] == b"a" * 1000
        rest = content[1000:]
        assert set(rest) <= set(b"b\0")
        ends["none" if not rest else "all" if rest == b"b" * 3000 else "holes" if 0 in rest else "torn"] += 1
        ends["new" if "new" in machine.disk.names(ROOT) else "no name"] += 1
    assert len(ends) == 6, ends


def test_simulated_process_kill_keeps_unsynced_disk_writes(machine):
    """The system has it, synced or not; only a later loss of power may take it."""
    machine.disk.open(ROOT / "log", create=True).write(0, b"a" * 1000)
    machine.restart("kill")
    assert machine.read("log") == b"a" * 1000


def test_simulated_crash_keeps_a_prefix_of_a_threads_synced_writes():
    found = set()
    for machine in machines(30):
        machine.disk.pace = Pace(sync=0.1, spread=0.0)
        file = machine.disk.open(ROOT / "log", create=True)
        file.sync()
        machine.disk.sync_directory(ROOT)

        def work(file=file):
            for number in range(10):
                file.write(number, b"%d" % number)
                file.sync()

        async def main(work=work):
            await to_thread.run_sync(work)

        machine.host.spawn(main)
        machine.world.run(machine.host.now + machine.world.random.random() * 1.2)
        machine.restart(machine.world.random.choice(["crash", "kill"]))
        content = machine.read("log").rstrip(b"\0")
        assert b"0123456789".startswith(content)
        found.add(len(content))
    assert len(found) > 5


def test_simulated_power_loss_keeps_a_prefix_of_unsynced_deletions():
    found = set()
    for machine in machines(30):
        for name in "abc":
            machine.disk.open(ROOT / name, create=True)
        machine.disk.sync_directory(ROOT)
        for name in "abc":
            machine.disk.remove(ROOT / name)
        machine.restart()
        found.add("".join(sorted(machine.disk.names(ROOT))))
    assert found == {"abc", "bc", "c", ""}


def test_simulated_power_loss_after_a_rename_leaves_the_old_or_the_new_file():
    found = set()
    for machine in machines(30):
        for content in (b"old", b"new"):
            file = machine.disk.open(ROOT / "file.new", create=True)
            file.write(0, content)
            file.sync()
            machine.disk.rename(ROOT / "file.new", ROOT / "file")
            if content == b"old":
                machine.disk.sync_directory(ROOT)
        machine.restart()
        found.add(machine.read("file"))
    assert found == {b"old", b"new"}


def test_data_of_a_failed_simulated_sync_is_readable_until_power_loss(machine):
    file = machine.disk.open(ROOT / "log", create=True)
    machine.disk.sync_directory(ROOT)
    file.write(0, b"a")
    machine.disk.errors = 1.0
    with pytest.raises(OSError, match="error"):
        file.sync()
    with pytest.raises(OSError, match="space"):
        file.write(1, b"b")
    machine.disk.errors = 0.0
    assert machine.read("log") == b"a"
    file.sync()
    machine.restart()
    assert machine.read("log") == b""


def test_simulated_bit_flip_persists_across_restarts(machine):
    file = machine.disk.open(ROOT / "log", create=True)
    file.write(0, b"aaaa")
    file.sync()
    machine.disk.sync_directory(ROOT)
    assert machine.disk.files(ROOT) == [ROOT / "log"]
    machine.world.run(machine.host.now)
    machine.disk.flip(ROOT / "log", 9)
    assert machine.read("log") == b"acaa"
    machine.restart()
    assert machine.read("log") == b"acaa"
