"""Real PostgreSQL servers on loopback, which a test can kill and start again, and PgBouncer."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

from support.etcd_server import free_ports
from support.timeouts import HANG

PASSWORD = "s3cret/of@the:test"
"""It has characters that a URL must escape."""

_FOUND = [*filter(None, [os.environ.get("POSTGRES_BIN")]), *sorted(Path("/usr/lib/postgresql").glob("*/bin"))[::-1]]
_PGBOUNCER = os.environ.get("PGBOUNCER") or shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
_INITDB = ("-U", "orbit", "-A", "scram-sha-256", "--pwfile=password", "-E", "UTF8", "--no-locale", "-N")
# PostgreSQL does not run as root.
_USER = {"user": "nobody", "group": 65534, "extra_groups": []} if os.name == "posix" and os.geteuid() == 0 else {}


class Postgres:
    """A server whose user ``orbit`` logs in with SCRAM.

    ``pair`` is its TLS certificate, ``ca`` the authority of its clients, and ``rules`` the first lines of
    ``pg_hba.conf``. With ``primary`` it is a standby of that server.
    """

    def __init__(self, folder, pair=None, *, ca=None, rules="", primary=None, **options):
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
        if ca is not None:
            (self.folder / "ca.crt").write_bytes(ca.pem)
            self._options["ssl_ca_file"] = self.folder / "ca.crt"
        for path in (self.folder, *self.folder.iterdir()) if _USER else ():
            shutil.chown(path, _USER["user"])
        if primary is None:
            self._run("initdb", "-D", "data", *_INITDB).check_returncode()
        else:
            self._run("pg_basebackup", "-D", "data", "-RN", "-c", "fast", "-p", str(primary.port)).check_returncode()
        hba = self.folder / "data" / "pg_hba.conf"
        hba.write_text(f"{rules}\n{hba.read_text('utf-8')}", "utf-8")

    def _run(self, program, *arguments):
        environment = {"PGHOST": "127.0.0.1", "PGPORT": str(self.port), "PGUSER": "orbit", "PGPASSWORD": PASSWORD}
        environment["HOME"] = str(self.folder)
        command = [Path(_FOUND[0], program), *arguments]
        user = {} if program == "psql" else _USER  # psql reads the test's certificates
        return subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, **user)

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

    def promote(self):
        """Make a standby the primary, and wait until it accepts writes."""
        # Not SELECT pg_promote(), which the replay of the remaining log may cancel.
        done = self._run("pg_ctl", "promote", "-D", "data")
        assert not done.returncode, done.stderr

    def upgrade(self):
        """Stop the server, move its data into a new cluster with pg_upgrade, and start it again."""
        self._process.send_signal(signal.SIGINT)
        self._process.wait()
        self._process = None
        self._run("initdb", "-D", "new", *_INITDB).check_returncode()
        places = ["-b", _FOUND[0], "-d", "data", "-D", "new", "-p", str(self.port), "-P", str(self.port)]
        done = self._run("pg_upgrade", "--no-sync", "--link", *places)
        assert not done.returncode, done.stdout
        (self.folder / "data").rename(self.folder / "old")
        (self.folder / "new").rename(self.folder / "data")
        self.start()

    def wait_for(self, statement, expected):
        """Poll until a query has the expected output."""
        deadline = time.monotonic() + HANG
        while (found := self.sql(statement)) != expected:
            assert time.monotonic() < deadline, found
            time.sleep(0.02)

    def sql(self, statement, database="postgres"):
        """Run a statement with psql, and return its output."""
        done = self._run("psql", "-XAt", "-d", database, "-c", statement)
        assert not done.returncode, done.stderr
        return done.stdout.strip()

    def new_database(self, options=""):
        """Create an empty database, and return its name."""
        name = f"test{next(self._names)}"
        self.sql(f"CREATE DATABASE {name} {options}")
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


@contextmanager
def replicated(**options):
    """Run a primary and its synchronous standby."""
    with (
        postgres(synchronous_standby_names="*", **options) as primary,
        postgres(primary=primary, **options) as standby,
    ):
        primary.wait_for("SELECT sync_state FROM pg_stat_replication", "sync")
        yield primary, standby


_POOLER = """
[databases]
* = host=127.0.0.1 port={server}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = scram-sha-256
auth_file = users
pool_mode = transaction
default_pool_size = {size}
server_round_robin = 1
"""


@contextmanager
def pgbouncer(server, users=("orbit",), size=3):
    """Run PgBouncer in transaction mode, and yield its port. Successive transactions get different connections."""
    if _PGBOUNCER is None:
        pytest.skip("no PgBouncer: install it with 'apt-get install pgbouncer', or set $PGBOUNCER")
    [port] = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="orbit-pgbouncer-") as folder:
        Path(folder, "pgbouncer.ini").write_text(_POOLER.format(server=server.port, port=port, size=size), "utf-8")
        Path(folder, "users").write_text("".join(f'"{user}" "{PASSWORD}"\n' for user in users), "utf-8")
        for path in (folder, *Path(folder).iterdir()) if _USER else ():
            shutil.chown(path, _USER["user"])
        with Path(folder, "log").open("wb") as log:
            process = subprocess.Popen([_PGBOUNCER, "pgbouncer.ini"], cwd=folder, stdout=log, stderr=log, **_USER)
        try:
            deadline = time.monotonic() + HANG
            while not _is_listening(port):
                assert process.poll() is None, Path(folder, "log").read_text("utf-8")
                assert time.monotonic() < deadline
                time.sleep(0.02)
            yield port
        finally:
            process.kill()
            process.wait()


def _is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
