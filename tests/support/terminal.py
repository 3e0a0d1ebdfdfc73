"""Run a command in a pseudo-terminal, read its screen and send it keys."""

import os
import re
import select
import struct
import subprocess
import sys
from codecs import getincrementaldecoder

import anyio

from support.timeouts import HANG

if sys.platform != "win32":
    import fcntl
    import termios

__all__ = ["Terminal"]

_COMMAND = "import os, sys; os.login_tty(0); from orbit_net.cli import main; sys.exit(main(sys.argv[1:]))"
_HOME = "\x1b[H"
_CONTROL = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")


class Terminal:
    """Runs ``orbit-net`` with these arguments, as a user at a terminal does."""

    def __init__(self, *arguments, lines=30, columns=130):
        self.master, self._slave = os.openpty()
        fcntl.ioctl(self._slave, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))
        self.settings = termios.tcgetattr(self._slave)
        ends = dict.fromkeys(("stdin", "stdout", "stderr"), self._slave)
        # LINES and COLUMNS would be believed before the terminal, and pytest's workers have them.
        environment = {name: value for name, value in os.environ.items() if name not in ("LINES", "COLUMNS")}
        environment["TERM"] = "xterm-256color"
        self.process = subprocess.Popen([sys.executable, "-c", _COMMAND, *arguments], env=environment, **ends)
        self.written = ""
        self._decoder = getincrementaldecoder("utf-8")()

    def press(self, keys):
        """Send keys."""
        os.write(self.master, keys.encode())

    @property
    def screen(self):
        """The last frame on the alternate screen, without colours."""
        return _CONTROL.sub("", self.written.rpartition(_HOME)[2]).replace("\r", "")

    async def shows(self, *texts):
        """Wait until all ``texts`` are on the screen."""
        with anyio.fail_after(HANG):
            while not all(text in self.screen for text in texts):
                assert await self._read(), f"it has ended:\n{self.written}"

    async def reads(self, pattern):
        """Wait for matching output."""
        with anyio.fail_after(HANG):
            while not re.search(pattern, _CONTROL.sub("", self.written)):
                assert await self._read(), f"it has ended:\n{self.written}"

    async def _read(self):
        await anyio.wait_readable(self.master)
        try:
            data = os.read(self.master, 65_536)
        except OSError:  # on Linux: the other end has closed
            return False
        self.written += self._decoder.decode(data)
        return bool(data)

    async def ended(self):
        """Wait for the end, and return the exit status; all that was written has been read then."""
        with anyio.fail_after(HANG):
            while self.process.poll() is None:
                with anyio.move_on_after(0.1):
                    await self._read()
            while select.select([self.master], [], [], 0)[0]:
                await self._read()
        return self.process.returncode

    def settings_now(self):
        """Return how the terminal is set."""
        return termios.tcgetattr(self._slave)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()
        os.close(self.master)
        os.close(self._slave)
