"""Saves to the SQLite store that follow failed syncs survive a power cut.

A preloaded library fails the syncs and records the writes. The power cut zeroes the pages of the write-ahead log that
no successful sync has covered.
"""

import json
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import aclosing, closing

import pytest

from orbit_net._actors.state.store import Write
from orbit_net._orbit_node.stores import sqlite
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

PAGE = 4_096
SHIM = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
static int ends_in_wal(const char *path) { size_t n = strlen(path); return n > 4 && !strcmp(path + n - 4, "-wal"); }
static int is_wal(int fd) {
    char link[64], path[512] = "";
    sprintf(link, "/proc/self/fd/%d", fd);
    return readlink(link, path, 511) > 0 && ends_in_wal(path);
}
static void note(const char *kind, long offset, long size) {
    FILE *log = fopen(getenv("SHIM_LOG"), "a");
    fprintf(log, "%s %ld %ld\n", kind, offset, size);
    fclose(log);
}
ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    if (is_wal(fd)) note("write", offset, size);
    return ((ssize_t (*)(int, const void *, size_t, off64_t))dlsym(RTLD_NEXT, "pwrite64"))(fd, data, size, offset);
}
int unlink(const char *path) {
    if (ends_in_wal(path)) note("remove", 0, 0);
    return ((int (*)(const char *))dlsym(RTLD_NEXT, "unlink"))(path);
}
int fdatasync(int fd) {
    if (!is_wal(fd)) return 0;
    int left = getenv("SHIM_FAIL") ? atoi(getenv("SHIM_FAIL")) : 0;
    note(left ? "fail" : "sync", 0, 0);
    if (!left) return 0;
    setenv("SHIM_FAIL", left > 1 ? "1" : "0", 1);
    errno = EIO;
    return -1;
}
int fsync(int fd) { return fdatasync(fd); }
"""
PROGRAM = """
import json, os, sys
from pathlib import Path
import anyio
from orbit_net._orbit_node.stores.sqlite import sqlite_backend
from orbit_net._actors.state.store import Write
from orbit_net.errors import StorageError

async def main(path, *steps):
    store, saved = sqlite_backend(Path(path), 10), []
    await store.prepare()
    for key in steps:
        os.putenv("SHIM_FAIL", "2" if key == "failing" else "0")
        try:
            await store.write([[Write(key, 0, 1, json.dumps("x" * (30_000 if key == "failing" else 10)).encode())]])
            saved.append(key)
        except StorageError as error:
            assert "repair it" in str(error), error
    print(json.dumps(saved), flush=True)
    os._exit(0)

anyio.run(main, *sys.argv[2:], backend=sys.argv[1])
"""


def cut_power(folder):
    dirty, lost = set(), set()
    for kind, offset, size in map(str.split, (folder / "log").read_text().splitlines()):
        if kind == "write":
            pages = set(range(int(offset) // PAGE, (int(offset) + int(size) - 1) // PAGE + 1))
            dirty, lost = dirty | pages, lost - pages
        else:
            dirty, lost = set(), {"fail": lost | dirty, "sync": lost, "remove": set()}[kind]
    with (folder / "state.db-wal").open("r+b") as log:
        for page in sorted(lost)[1:]:  # the first also holds data that was synced before
            os.pwrite(log.fileno(), bytes(PAGE), page * PAGE)


def save(folder, loop, processes):
    """Run a process for each list of keys, and return the keys whose saves were acknowledged."""
    shim = folder / "shim.so"
    subprocess.run(["gcc", "-shared", "-fPIC", "-xc", "-", "-o", shim, "-ldl"], input=SHIM.encode(), check=True)
    variables = os.environ | {"LD_PRELOAD": str(shim), "SHIM_LOG": str(folder / "log")}
    command, saved = [sys.executable, "-c", PROGRAM, loop, folder / "state.db"], []
    for keys in processes:
        saved += json.loads(subprocess.check_output([*command, *keys], env=variables, timeout=HANG))
    return saved


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("gcc"), reason="needs Linux and gcc")
@pytest.mark.parametrize(
    "processes", [[["a", "failing", "x", "y"]], [["a", "failing"], ["x", "y"]]], ids=["running on", "restarted"]
)
async def test_saves_after_failed_syncs_survive_a_power_cut(tmp_path, anyio_backend_name, processes):
    assert save(tmp_path, anyio_backend_name, processes) == ["a", "x", "y"]
    cut_power(tmp_path)
    async with aclosing(sqlite.sqlite_backend(tmp_path / "state.db", HANG)) as store:
        assert sorted(await store.read(["a", "x", "y"])) == ["a", "x", "y"]


@pytest.mark.parametrize(("begin", "on_opening"), [("BEGIN", 1), ("BEGIN IMMEDIATE", 0)], ids=["reader", "writer"])
async def test_log_is_rewritten_once_before_a_save_and_opening_waits_for_no_transaction(
    tmp_path, monkeypatch, begin, on_opening
):
    path, rewrite, rewrites = tmp_path / "state.db", sqlite._WriteAheadLog.rewrite, []
    async with aclosing(sqlite.sqlite_backend(path, HANG)) as first:
        await first.write([[Write("a", 0, 1, b"1")]])
        monkeypatch.setattr(sqlite._WriteAheadLog, "rewrite", lambda log: rewrites.append(rewrite(log)))
        with closing(sqlite3.connect(path, isolation_level=None)) as other:
            other.execute(begin)
            other.execute("SELECT * FROM actors").fetchall()
            async with aclosing(sqlite.sqlite_backend(path, HANG)) as store:
                assert list(await store.read(["a"])) == ["a"]
                assert len(rewrites) == on_opening
                other.rollback()
                for key in "bc":
                    assert await store.write([[Write(key, 0, 1, b"1")]]) == [[1]]
    assert len(rewrites) == 1
