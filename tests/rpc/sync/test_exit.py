"""Blocking calls while the interpreter exits. The target is a name, because a lookup needs a thread."""

import sys

import pytest

from support.blocking import serving
from support.programs import output_of

pytestmark = pytest.mark.slow

IMPORTS = "import atexit, logging, sys, threading\n"
CLIENT = """
from orbit_net import sync
from support.blocking import BlockingEchoStub
from support.echo import RawCodec
stub = BlockingEchoStub(sync.Channel(sys.argv[1], codec=RawCodec(), proxy=None), timeout=20)
"""
HOOK = "atexit.register(lambda: print(stub.unary(b'late').decode()))\n"
CALL = "stub.unary(b'early')\n"
HANDLER = """
class Shipper(logging.Handler):
    def emit(self, record):
        pass
    def flush(self):
        print(stub.unary(b'late').decode())
logging.basicConfig(level=logging.DEBUG, handlers=[Shipper()])
"""
THREAD = """
def work():
    threading.main_thread().join()
    print(stub.unary(b'late').decode())
threading.Thread(target=work).start()
"""
PROGRAMS = {
    "hook registered before the import": HOOK + CLIENT + CALL,
    "first call in a hook": CLIENT + HOOK,
    "first call in the last flush of a root handler": CLIENT + HANDLER,
    "first call in a thread that outlives main": CLIENT + THREAD,
}


@pytest.mark.windows
@pytest.mark.parametrize("name", PROGRAMS)
def test_blocking_call_during_interpreter_exit_succeeds(name):
    with serving() as stub:
        target = stub.channel.target.replace("127.0.0.1", "localhost")
        assert output_of(IMPORTS + PROGRAMS[name], target) == ["late"]


@pytest.mark.posix("Unix sockets")
def test_blocking_server_serves_during_atexit_hooks_and_closes_after_them(socket_folder):
    if sys.implementation.name != "cpython":
        pytest.skip("not applicable: only CPython lets the loop end after the last hook")
    server = (
        "from support.echo import Echo\nserver = sync.Server([Echo()], codec=RawCodec())\nserver.listen(sys.argv[1])"
    )
    assert output_of(IMPORTS + HOOK + CLIENT + server, f"unix:{socket_folder}/s") == ["late"]
    assert list(socket_folder.iterdir()) == []
