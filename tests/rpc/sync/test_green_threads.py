"""Blocking calls under gevent and eventlet, with patching, import, first call and fork in every order in use."""

import pytest

from orbit_net import sync
from support.blocking import serving
from support.echo import Echo, RawCodec
from support.programs import output_of

pytestmark = [pytest.mark.once, pytest.mark.slow]

PATCH = {
    "gevent": "from gevent import monkey; monkey.patch_all()\nfrom gevent.pool import Pool\n",
    "eventlet": "import eventlet; eventlet.monkey_patch()\nfrom eventlet import GreenPool as Pool\n",
}
STEPS = {
    "import": """
from orbit_net import sync
from support.blocking import BlockingEchoStub
from support.echo import RawCodec
stub = BlockingEchoStub(sync.Channel(sys.argv[1], codec=RawCodec(), proxy=None), timeout=20)
""",
    "call": "stub.unary(b'x')\n",
    # The parent's connection must survive whatever the child's greenlets do.
    "fork": """
chat = stub.chat()
chat.send_message(b'kept')
if os.fork():
    assert os.wait()[1] == 0
    chat.send_message(b'last')
    assert [chat.recv_message(), chat.recv_message()] == [b'kept', b'last']
    sys.exit()
if 'eventlet' in sys.modules:
    sys.modules['eventlet'].hubs.use_hub()  # as prefork servers do: its epoll object is shared with the parent
""",
    "bare-fork": "if os.fork():\n    sys.exit(os.wait()[1])\n",
}
WORK = """
import asyncio
print(len(set(Pool(50).imap(stub.unary, [b'%d' % number for number in range(50)]))))
print(*[reply.decode() for reply in stub.chat([b'streamed'])])

# One greenlet waits for a reply that only another one can cause.
duplex = stub.chat()
print(list(Pool(2).imap(lambda step: step(), [duplex.recv_message, lambda: duplex.send_message(b'both')]))[0].decode())

async def main():
    await asyncio.sleep(0.001)
    return stub.unary(b'asyncio').decode()
print(asyncio.run(main()), stub.unary(b'after').decode())
assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
"""


@pytest.mark.release
@pytest.mark.parametrize("library", PATCH)
@pytest.mark.parametrize(
    "order", ["patch import", "import patch", "import call patch", "import call bare-fork patch", "patch import fork"]
)
def test_greenlets_make_calls_and_asyncio_still_runs(library, order):
    steps = STEPS | {"patch": PATCH[library]}
    head = "import os, signal, sys\nsignal.signal(signal.SIGINT, signal.default_int_handler)\n"
    program = head + "".join(steps[step] for step in order.split()) + WORK
    with serving() as stub:
        target = stub.channel.target.replace("127.0.0.1", "localhost")
        assert output_of(program, target, warnings="ignore") == ["50", "streamed", "both", "asyncio", "after"]


@pytest.mark.release
@pytest.mark.parametrize("library", PATCH)
@pytest.mark.parametrize("order", ["patch import", "import patch", "import call bare-fork patch"])
def test_tls_works_with_a_patched_ssl_module(library, order, site):
    """One channel is created at import and another after patching, which replaces ``ssl.SSLContext``."""
    connect = "stub = BlockingEchoStub(sync.Channel(sys.argv[1], codec=RawCodec(), proxy=None, tls=tls), timeout=20)\n"
    tls = "from orbit_net.client import TlsConfig\ntls = TlsConfig(ca=sys.argv[2])\n"
    steps = STEPS | {"patch": PATCH[library], "import": STEPS["import"] + tls + connect}
    call = "print(stub.unary(b'secure').decode())\n"
    program = "import os, sys\n" + "".join(steps[step] for step in order.split()) + call + connect + call
    with sync.Server([Echo()], codec=RawCodec(), tls=site.for_server()) as server:
        [target] = server.listen("127.0.0.1:0")
        assert output_of(program, target, str(site.for_client().ca), warnings="ignore") == ["secure", "secure"]


SERVER = """
from concurrent.futures import ThreadPoolExecutor
from queue import Queue
from orbit_net import grpcio

def chat(requests, context):
    context.add_callback(lambda: results.put(channel.unary_unary("/a.B/Echo")(b"callback", timeout=20)))
    yield from requests

results = Queue()
methods = {
    "Chat": grpcio.stream_stream_rpc_method_handler(chat),
    "Echo": grpcio.unary_unary_rpc_method_handler(lambda request, _: request),
}
server = grpcio.server(ThreadPoolExecutor(4), [grpcio.method_handlers_generic_handler("a.B", methods)])
port = server.add_insecure_port("127.0.0.1:0")
server.start()
with grpcio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
    for reply in channel.stream_stream("/a.B/Chat")(iter([b"one", b"two"]), timeout=20):
        print(reply.decode())
    print(results.get(timeout=20).decode())
server.stop(None).wait()
"""


@pytest.mark.release
@pytest.mark.parametrize("library", PATCH)
def test_handler_and_callback_in_a_new_greenlet_may_block(library):
    assert output_of(PATCH[library] + SERVER, warnings="ignore") == ["one", "two", "callback"]


PEM_IN_PIPE = """
import os, time
from orbit_net._rpc.transport.security.memory_file import memory_file

time.sleep(0)  # starts the hub
vars(os).pop("memfd_create", None)  # as on macOS
with memory_file(b"key") as path, open(path) as file:
    print(file.read())
"""


@pytest.mark.release
@pytest.mark.parametrize("library", PATCH)
def test_pem_in_memory_can_be_read_to_its_end(library):
    assert output_of(PATCH[library] + PEM_IN_PIPE, warnings="ignore") == ["key"]


NATIVE_SNI = """
import _ssl, ssl
from orbit_net._rpc.transport.security.credentials import _ReadyContext

context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
native = _ssl._SSLContext.sni_callback  # gevent's own property does not work with memory BIOs
native.__set__(context, print)
_ReadyContext(context, server=True)._offer(("h2",))
print(native.__get__(context) is print)
"""


def test_sni_callback_does_not_get_the_wrapper_of_gevent():
    assert output_of(PATCH["gevent"] + NATIVE_SNI, warnings="ignore") == ["True"]


SERVER_IN_GREENLET = """
import asyncio, signal
from orbit_net.server import Server

async def main():
    async def report():
        print(signal.getsignal(signal.SIGTERM) == signal.SIG_DFL)
        server.close()

    async with Server([]) as server:
        await server.serve("127.0.0.1:0", background=[report])

pool = Pool()
pool.spawn_n(asyncio.run, main())
pool.waitall()
asyncio.run(main())
"""


@pytest.mark.release
def test_server_under_eventlet_handles_sigterm_only_in_the_main_greenlet():
    assert output_of(PATCH["eventlet"] + SERVER_IN_GREENLET, warnings="ignore") == ["True", "False"]
