"""The Raft log and the two transaction logs survive a power cut at any point of a small workload.

The workload runs on real files, and its calls of the module os are recorded. After each call, the test builds disk
states that a power cut could leave, and opens each with the product:
- Of a file's unsynced writes and truncations, any may be missing. A write may be cut short, or lack any of its sectors.
- Of a folder's unsynced creations, renames and removals, any may be missing.
Each point gets the two extremes and some random states. The log must open, and equal its twin in memory before or
after the step that was under way. The simulations only sample such points, and keep the changes of a folder in order.
"""

import os
import tempfile
from contextlib import ExitStack, closing
from itertools import pairwise
from pathlib import Path
from random import Random
from unittest.mock import patch
from uuid import UUID

import pytest

from orbit_net._transports.transactions.core.records import Applied, Decided, Finished, Undone, Voted
from orbit_net.errors import StorageError
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.raft import DurableStorage, Entry, HardState, Membership, MemoryStorage, Snapshot
from orbit_net.transactions import DiskLog, DiskVoteLog, MemoryLog, MemoryVoteLog, TransactionId

pytestmark = [pytest.mark.release, pytest.mark.once, pytest.mark.posix("it records os.pwrite")]

SECTOR = 512
SAMPLES = 50
"""Random states for each point. Most points have far fewer different ones."""


def entries(term, first, count, size):
    return "persist", None, None, [Entry(term, at, Random(at).randbytes(size)) for at in range(first, first + count)]


def snapshot(index, term):
    return Snapshot(index, term, Membership.of("abc"), (b"%d" % index * 700, bytes(1500)))


RAFT = [  # each step is a method's name and its arguments
    ("persist", HardState(1, "a"), None, []),
    *(entries(1, 1, 3, 20), entries(1, 4, 2, 900), entries(1, 6, 2, 20)),
    ("persist", HardState(2, "b"), None, entries(2, 6, 3, 600)[3]),  # overwrites two entries
    ("compact", snapshot(5, 1), 4),
    ("reopen",),
    *(entries(2, 9, 1, 4_200_000), entries(2, 10, 2, 700)),  # the second starts a new segment
    ("compact", snapshot(10, 2), 10),
    ("persist", HardState(3, None), snapshot(40, 3), []),  # from the leader
    *(entries(3, 41, 2, 700), ("reopen",), entries(3, 43, 1, 20)),
]
A, B, *OTHERS = [AddressableReference("Account", StringKey(f"customer {number}")) for number in range(20)]
T = [TransactionId(str(UUID(int=number)), NodeId("a"), number, 1, number) for number in range(1, 6)]
VOTES = [
    *(("write", [Voted(A, T[0], "1"), Voted(B, T[0], "2" * 1500)]), ("write", [Applied(A, T[0])]), ("checkpoint",)),
    *(("write", [Applied(B, T[0]), Voted(A, T[1], "3" * 900)]), ("reopen",), ("write", [Undone(A, T[1])])),
    *(("write", [Voted(A, T[2], "4")]), ("checkpoint",), ("write", [Applied(A, T[2])])),
]
DECISIONS = [
    *(("write", [Decided(T[0], (A, B))]), ("write", [Decided(T[1], tuple(OTHERS)), Finished(T[0])]), ("checkpoint",)),
    *(("write", [Decided(T[2], (A,))]), ("reopen",), ("write", [Finished(T[1])]), ("checkpoint",)),
    ("write", [Decided(T[3], tuple(OTHERS))]),
]


def raft_view(stored):
    later = [entry for entry in stored.entries if entry.index > stored.snapshot.index]
    return stored.hard_state, stored.snapshot.index, b"".join(stored.snapshot.data), later


LOGS = {
    "raft": (DurableStorage, MemoryStorage, RAFT, raft_view),
    "votes": (DiskVoteLog, MemoryVoteLog, VOTES, lambda got: (got.states, set(got.votes), set(got.applied))),
    "decisions": (DiskLog, MemoryLog, DECISIONS, lambda got: set(got.decisions)),
}


class Node:
    """A file or a folder: what is durable, and the operations since its last sync."""

    def __init__(self, durable):
        self.durable, self.pending = durable, ()

    def current(self):
        return replay(self.durable, self.pending)


def replay(durable, operations):
    """Apply changes of names to a folder, or writes and truncations (without data) to a file."""
    if isinstance(durable, dict):
        for changes in operations:
            durable = durable | changes
        return {name: node for name, node in durable.items() if node is not None}
    content = bytearray(durable)
    for offset, data in operations:
        content += bytes(max(0, offset - len(content)))
        content[offset : None if data is None else offset + len(data)] = data or b""
    return bytes(content)


class Recorder:
    """Mirrors the operations below `base`, and keeps the state of every node after each of them."""

    def __init__(self, base, skipped):
        self.base, self.skipped, self.root = base, skipped, Node({})
        self.nodes, self.descriptors, self.points, self.steps_done = [self.root], {}, [], 0

    def find(self, path):
        node = self.root
        for name in Path(path).relative_to(self.base).parts:
            node = node.current().get(name)
        return node

    def add(self, node, operation, text):
        node.pending += (operation,)
        self.point(text)

    def point(self, text):
        self.points.append((text, self.steps_done, {node: (node.durable, node.pending) for node in self.nodes}))

    def name(self, path, node, text, **more):
        self.add(self.find(Path(path).parent), {Path(path).name: node, **more}, f"{text} {Path(path).name}")

    def on_open(self, descriptor, path, flags, *_):
        if self.find(path) is None:
            self.on_mkdir(None, path, is_file=True)
        elif flags & os.O_TRUNC:
            self.add(self.find(path), (0, None), f"empty {Path(path).name}")
        self.descriptors[descriptor] = self.find(path), "folder" if Path(path).is_dir() else Path(path).name

    def on_pwrite(self, written, descriptor, data, offset):
        node, name = self.descriptors[descriptor]
        self.add(node, (offset, bytes(data[:written])), f"write {name}")

    def on_ftruncate(self, _, descriptor, size):
        node, name = self.descriptors[descriptor]
        self.add(node, (size, None), f"truncate {name}")

    def on_mkdir(self, _, path, *__, is_file=False):
        self.nodes.append(Node(b"" if is_file else {}))
        self.name(path, self.nodes[-1], "create")

    def on_replace(self, _, old, new):
        self.name(new, self.find(old), "rename to", **{Path(old).name: None})

    def on_unlink(self, _, path):
        self.name(path, None, "remove")

    def sync(self, descriptor):
        node, name = self.descriptors[descriptor]
        if not (self.skipped and name.startswith(self.skipped)):
            node.durable, node.pending = node.current(), ()
            self.point(f"sync {name}")

    def wrap(self, name):
        real = getattr(os, name)

        def wrapper(*arguments):
            result = real(*arguments)
            getattr(self, f"on_{name}")(result, *arguments)
            return result

        return patch.object(os, name, wrapper)


def replaced_syncs(sync):
    return patch.multiple("orbit_net._transports.common.wal.files", _DATA_SYNC=sync, full_sync=sync)


def record(on_disk, in_memory, steps, view, skipped):
    """Return the recorder, and the view of the log after each number of steps."""
    views = [view((twin := in_memory()).load())]
    with tempfile.TemporaryDirectory() as base, ExitStack() as stack:
        recorder = Recorder(Path(base), skipped)
        for name in ("open", "pwrite", "ftruncate", "mkdir", "replace", "unlink"):
            stack.enter_context(recorder.wrap(name))
        stack.enter_context(replaced_syncs(recorder.sync))
        (log := on_disk(Path(base, "log"))).load()
        for method, *arguments in steps:
            if method == "reopen":
                log.close()
                (log := on_disk(Path(base, "log"))).load()
            else:
                getattr(log, method)(*arguments)
                getattr(twin, method)(*arguments)
            views.append(view(twin.load()))
            recorder.steps_done += 1
            recorder.point(None)  # acknowledged, and no step is under way
        log.close()
        real = {path.name: path.read_bytes() for path in Path(base, "log").iterdir()}
        mirrored = {name: node.current() for name, node in recorder.find(Path(base, "log")).current().items()}
        assert real == mirrored, "the product has used a call that is not recorded"
    return recorder, views


def damaged(operation, random):
    """Return what may reach the disk of one unsynced operation."""
    fate = random.choice(["lost", "whole", "short", "holes"])
    if fate in ("lost", "whole") or isinstance(operation, dict) or operation[1] is None:
        return [operation] if fate in ("whole", "holes") else []
    offset, data = operation
    edges = [offset, *range(offset // SECTOR * SECTOR + SECTOR, offset + len(data), SECTOR), offset + len(data)]
    sectors = [(start, data[start - offset : end - offset]) for start, end in pairwise(edges)]
    if fate == "short":
        return sectors[: random.randrange(len(sectors))]
    return [(edges[-1], b""), *(sector for sector in sectors if random.random() < 0.5)]  # the new size, and some data


def survivors(node, point, choose, path=""):
    """Yield each path with its content, which is None for a folder."""
    durable, pending = point[node]
    state = replay(durable, [part for operation in pending for part in choose(operation)])
    yield path, None if isinstance(state, dict) else state
    for name in sorted(state) if isinstance(state, dict) else ():
        yield from survivors(state[name], point, choose, f"{path}/{name}")


def problem_of(state, on_disk, view, allowed):
    with tempfile.TemporaryDirectory() as base, replaced_syncs(lambda _: None):
        for path, content in state[1:]:
            if content is None:
                Path(base + path).mkdir(0o700)
            else:
                Path(base + path).write_bytes(content)
        try:
            with closing(on_disk(Path(base, "log"))) as log:
                return None if view(log.load()) in allowed else "it opens, but not with what was acknowledged"
        except StorageError as error:
            return f"{type(error).__name__}: {str(error).replace(base, '').split('. ')[0]}"


def failures(name, skipped=None):
    """Yield a text for each state in which the log is wrong. Syncs of files named like ``skipped`` have no effect."""
    on_disk, in_memory, steps, view = LOGS[name]
    recorder, views = record(on_disk, in_memory, steps, view, skipped)
    random, seen = Random(1), set()
    choices = [lambda each: [], lambda each: [each], *[lambda each: damaged(each, random)] * SAMPLES]
    for text, done, point in recorder.points:
        for choose in choices:
            state = tuple(survivors(recorder.root, point, choose))
            if (key := (hash(state), done, text is None)) not in seen:
                seen.add(key)
                if problem := problem_of(state, on_disk, view, views[done : done + (2 if text else 1)]):
                    yield f"after {done} steps and {text or 'the acknowledgement'}: {problem}"


@pytest.mark.parametrize("name", LOGS)
def test_log_keeps_what_it_acknowledged_after_a_power_cut_at_any_point(name):
    assert next(failures(name), None) is None


@pytest.mark.parametrize("skipped", ["log-", "checkpoint-", "manifest", "folder"])
def test_power_cuts_reveal_each_kind_of_missing_sync(skipped):
    assert next(failures("votes", skipped), None) is not None
