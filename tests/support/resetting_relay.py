"""A TCP relay in a thread, which a test can reset at an exact moment, even while its event loop is blocked."""

import select
import socket
import struct
import threading
from contextlib import ExitStack, suppress

from support.timeouts import HANG


class ResettingRelay:
    """Forwards one connection from :attr:`port` to the port ``target``. Later connections are refused."""

    def __init__(self, target):
        self._target = target
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._commands, self._control = socket.socketpair()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._forwarded = bytearray()
        self._changed = threading.Condition()
        self.forwards = True
        """If false, nothing more is read, so that the senders' sockets fill."""

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self.reset()
        for each in (self._listener, self._commands, self._control):
            each.close()

    def wait_for(self, marker):
        """Block the calling thread until these bytes were forwarded, in either direction."""
        with self._changed:
            assert self._changed.wait_for(lambda: marker in self._forwarded, HANG)

    def reset(self):
        """Send a TCP reset to both ends, and block the calling thread until that is done."""
        self._control.send(b"x")
        self._thread.join(HANG)

    def _run(self):
        with ExitStack() as stack, suppress(ConnectionError):
            with self._listener:
                if self._listener not in select.select([self._listener, self._commands], [], [])[0]:
                    return
                client = stack.enter_context(self._listener.accept()[0])
            server = stack.enter_context(socket.create_connection(("127.0.0.1", self._target)))
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self._forward({client: server, server: client})
            self._commands.recv(1)

    def _forward(self, other):
        while self.forwards:
            ready = select.select([*other, self._commands], [], [])[0]
            if self._commands in ready or not self.forwards:
                return
            for source in ready:
                if not (data := source.recv(65_536)):
                    raise ConnectionResetError
                other[source].sendall(data)
                with self._changed:
                    self._forwarded += data
                    self._changed.notify_all()
