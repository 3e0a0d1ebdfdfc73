"""A real PostgreSQL server on loopback, which a test can kill and start again."""

import os
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

from support.etcd_server import free_ports
from support.patience import HANG

PASSWORD = "s3cret/of@the:test"
"""It has characters that a URL must escape."""

_FOUND = [*filter(None, [os.environ.get("POSTGRES_BIN")]), *sorted(Path("/usr/lib/postgresql").glob("*/bin"))[::-1]]
# PostgreSQL does not run as root.
_USER = {"user": "nobody", "group": 65534, "extra_groups": []} if os.name == "posix" and os.geteuid() == 0 else {}


class Postgres:
    """A server whose user ``orbit`` logs in with SCRAM. ``pair`` is its TLS certificate, if it has one."""

    def __init__(self, folder, pair=None, **options):
        self.folder = Path(folder)
        [self.port] = free_ports(1)
        self._process = None
        self._names = count()
        self._options = {"listen_addresses": "127.0.0.1", "unix_socket_directories": folder, "shared_buffers": "32MB"}
        self._options |= options
        (self.folder / "password").write_text(PASSWORD, "utf-8")
        if pair is not None:
            files = pair.write(self.folder, "server")
            os.chmod(files["private_key"], 0o600)
            self._options |= {"ssl": "on", "ssl_cert_file": files["certificate"], "ssl_key_file": files["private_key"]}
        for path in (self.folder, *self.folder.iterdir()) if _USER else ():
            shutil.chown(path, _USER["user"])
        arguments = ["-U", "orbit", "-A", "scram-sha-256", "--pwfile=password", "-E", "UTF8", "--no-locale", "-N"]
        self._run("initdb", "-D", "data", *arguments).check_returncode()

    def _run(self, program, *arguments):
        environment = {"PGHOST": "127.0.0.1", "PGPORT": str(self.port), "PGUSER": "orbit", "PGPASSWORD": PASSWORD}
        command = [Path(_FOUND[0], program), *arguments]
        return subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, **_USER)

    def start(self):
        """Start the server with the data that it had, and wait until it accepts connections."""
        options = [f"--{name}={value}" for name, value in {**self._options, "port": self.port}.items()]
        command = [Path(_FOUND[0], "postgres"), "-D", "data", *options]
        deadline = time.monotonic() + HANG
        while self._process is None or self._run("pg_isready", "-d", "postgres").returncode:
            assert time.monotonic() < deadline, (self.folder / "log").read_text()
            if self._process is None or self._process.poll() is not None:
                with (self.folder / "log").open("ab") as log:
                    self._process = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log, **_USER)
            time.sleep(0.02)

    def kill(self):
        """Stop the server and its connections without a checkpoint, as in a crash."""
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait()
            self._process = None

    def sql(self, statement, database="postgres"):
        """Run a statement with psql, and return its output."""
        done = self._run("psql", "-XAt", "-d", database, "-c", statement)
        assert not done.returncode, done.stderr
        return done.stdout.strip()

    def new_database(self):
        """Create an empty database, and return its name."""
        name = f"test{next(self._names)}"
        self.sql(f"CREATE DATABASE {name}")
        return name

    def url(self, database, query="", *, port=None, host="127.0.0.1"):
        """Return the URL of a database, with the password."""
        return f"postgresql://orbit:s3cret%2Fof%40the%3Atest@{host}:{port or self.port}/{database}{query}"


def missing_postgres():
    """Return what to install if there is no server, else None."""
    return None if _FOUND else "PostgreSQL: install it with 'apt-get install postgresql', or set $POSTGRES_BIN"


@contextmanager
def postgres(pair=None, **options):
    """Run a server with these settings; skip the test where none is installed."""
    pytest.importorskip("pg8000")
    if missing := missing_postgres():
        pytest.skip(f"no {missing}")
    with tempfile.TemporaryDirectory(prefix="orbit-postgres-", ignore_cleanup_errors=True) as folder:
        server = Postgres(folder, pair, **options)
        try:
            server.start()
            yield server
        finally:
            server.kill()
