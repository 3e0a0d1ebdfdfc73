"""The disk of the simulation: what was synced stays, what was not may be gone, in part or whole."""

from collections import Counter
from pathlib import Path

import anyio
import pytest
from anyio import to_thread

from orbit_net._cluster.wal import LocalFiles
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


def test_it_behaves_as_a_local_disk(machine, tmp_path):
    """The same calls have the same results and errors."""
    assert behaviour(machine.disk, ROOT) == behaviour(LocalFiles(), tmp_path)


def test_what_was_synced_survives_and_the_rest_may_not():
    """After a loss of power the rest is there, gone, torn, or has holes; a name that was not synced may be gone."""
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


def test_a_killed_process_loses_nothing_that_it_wrote(machine):
    """The system has it, synced or not; only a later loss of power may take it."""
    machine.disk.open(ROOT / "log", create=True).write(0, b"a" * 1000)
    machine.restart("kill")
    assert machine.read("log") == b"a" * 1000


def test_a_crash_comes_between_the_steps_of_a_thread():
    """What a thread does takes time, and of ten synced writes a first part is there when the power goes."""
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


def test_names_survive_in_order():
    """A loss of power finds a first part of what was renamed and removed since the last sync, never a later one."""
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


def test_a_replaced_file_comes_back_whole():
    """Where the new name was not durable, the old file has it again, with all that was synced in it."""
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


def test_errors_leave_what_nobody_knows(machine):
    """A sync that fails has not written, although what was written can be read: until the power goes."""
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


def test_bits_flip_for_good(machine):
    """A flipped bit is read by this process and by the next."""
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
