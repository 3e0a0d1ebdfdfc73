"""The threads of a transaction node, if gevent or eventlet patches the process after the import."""

from importlib.util import find_spec

import pytest

from support.programs import output_of

pytestmark = [pytest.mark.once, pytest.mark.slow]

PROGRAM = """
import anyio
from orbit_net._base.aio.thread_pool import ThreadPool
from orbit_net._base.aio.writer_thread import WriterThread
{patch}

async def main():
    writer, pool = WriterThread(), ThreadPool("test", 1)
    async with writer:
        for _ in range(2):  # between the jobs, each thread waits on its queue
            await writer.complete(lambda: print("written"))
            print(await pool.run(lambda: "run"))

anyio.run(main)
"""


@pytest.mark.parametrize(
    ("library", "patch"),
    [
        ("gevent", "import gevent.monkey; gevent.monkey.patch_all()"),
        ("gevent", "import gevent.monkey; gevent.monkey.patch_all(thread=False)"),
        ("eventlet", "import eventlet; eventlet.monkey_patch()"),
    ],
    ids=["gevent", "gevent-with-native-threads", "eventlet"],
)
def test_idle_thread_does_not_block_the_event_loop(library, patch):
    if find_spec(library) is None:
        pytest.skip(f"not applicable: {library} is not installed")
    assert output_of(PROGRAM.format(patch=patch), warnings="ignore") == ["written", "run"] * 2
