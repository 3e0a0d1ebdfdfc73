"""TLS, authentication and libpq's defaults, against real servers. Where both should agree, psql is the control."""

import socket
import ssl
import struct
import subprocess
import sys
from contextlib import closing, suppress
from importlib.util import find_spec
from urllib.parse import quote

import anyio
import pytest
from pg8000.dbapi import Connection, InterfaceError

from orbit_net._orbit_node.stores.backend import Unusable
from orbit_net._transports.common.postgres.connection import Connector, PostgresConnection
from orbit_net._transports.common.postgres.dbapi import DbApiConnection
from orbit_net._transports.common.postgres.errors import cause_of
from orbit_net._transports.common.postgres.settings import PostgresSettings
from orbit_net.errors import StorageError
from support.postgres_server import PASSWORD, postgres
from support.state_stores import store_of

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once]

RULES = """
hostssl all client-1 127.0.0.1/32 cert
hostnossl all tls_only 127.0.0.1/32 reject
host all tls_only,trusted 127.0.0.1/32 trust
host all cleartext 127.0.0.1/32 password
host all +hashed 127.0.0.1/32 md5
"""


@pytest.fixture
def anyio_backend():
    """Connections are made in a thread, so one event loop is enough."""
    return "asyncio"


@pytest.fixture(scope="module")
def server(site):
    with postgres(site.server, ca=site.authority, rules=RULES, fsync="off") as made:
        for role in ("client-1", "tls_only", "trusted", "cleartext", "hashed"):
            made.sql(f"CREATE ROLE \"{role}\" LOGIN SUPERUSER PASSWORD '{PASSWORD}'")
        yield made


@pytest.fixture(scope="module")
def files(site, tmp_path_factory):
    folder = tmp_path_factory.mktemp("libpq")
    (folder / "ca.crt").write_bytes(site.authority.pem)
    (folder / "other.crt").write_bytes(site.stranger.pem)
    (folder / "revoked.crl").write_bytes(site.authority.revoke(site.server))
    (folder / "valid.crl").write_bytes(site.authority.revoke(site.client))
    site.client.write(folder, "client")
    site.client.write(folder, "encrypted", password="phrase")
    site.stranger.issue("client-1").write(folder, "stranger")
    (folder / "both.pem").touch(0o600)
    (folder / "both.pem").write_bytes(site.client.chain + site.client.key_pem())
    return folder


async def connect(text):
    """Connect, and return the session's user, TLS version, application name and work_mem."""
    statement = (
        "SELECT current_user::text, version, current_setting('application_name'), current_setting('work_mem') "
        "FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
    )
    async with store_of(state={"postgres": text}) as store:
        await store.prepare()
        [row] = await store.backend._pool.run(lambda session: session._run((statement,)))
        return row


def base(server):
    return f"host=127.0.0.1 port={server.port} dbname=postgres user=orbit password={PASSWORD}"


VERIFIED = "sslmode=verify-full sslrootcert={0}/ca.crt"


@pytest.mark.parametrize(
    ("settings", "tls"),
    [
        ("", "TLSv1.3"),
        ("sslmode=disable", None),
        ("sslmode=allow", None),
        ("sslmode=allow user=tls_only", "TLSv1.3"),
        ("sslmode=require sslsni=0 ssl_max_protocol_version=TLSv1.2", "TLSv1.2"),
        (VERIFIED, "TLSv1.3"),
        (f"{VERIFIED} host=localhost hostaddr=127.0.0.1 sslcrl={{0}}/valid.crl", "TLSv1.3"),
        ("sslmode=verify-ca sslrootcert={0}/ca.crt host=other.invalid hostaddr=127.0.0.1", "TLSv1.3"),
        (f"{VERIFIED} user=client-1 password='' sslcert={{0}}/client.crt sslkey={{0}}/client.key", "TLSv1.3"),
        ("user=client-1 sslcert={0}/encrypted.crt sslkey={0}/encrypted.key sslpassword=phrase", "TLSv1.3"),
        ("channel_binding=require", "TLSv1.3"),
        ("channel_binding=disable keepalives_idle=30 keepalives_count=3 tcp_user_timeout=9000", "TLSv1.3"),
    ],
)
async def test_connection_settings_negotiate_the_same_tls_version_as_psql(server, files, settings, tls):
    text = f"{base(server)} {settings.format(files)}"
    assert server.sql("SELECT version FROM pg_stat_ssl WHERE pid = pg_backend_pid()", text) == (tls or "")
    assert (await connect(text))[1] == tls


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ("sslmode=verify-full sslrootcert={0}/other.crt", "certificate verify failed"),
        ("sslmode=require sslrootcert={0}/other.crt", "certificate verify failed"),
        (f"{VERIFIED} host=other.invalid hostaddr=127.0.0.1", "not valid for 'other.invalid'"),
        (f"{VERIFIED} sslcrl={{0}}/revoked.crl", "certificate revoked"),
        ("sslmode=require user=client-1", "requires a valid client certificate"),
        (
            "sslmode=require user=client-1 sslcert={0}/encrypted.crt sslkey={0}/encrypted.key sslpassword=x",
            "encrypted.key, which is encrypted and needs the right sslpassword",
        ),
        ("sslmode=disable user=tls_only", "pg_hba.conf rejects"),
        ("channel_binding=require sslmode=disable", "channel_binding=require.*without TLS"),
        ("channel_binding=require user=trusted", "channel_binding=require.*method none"),
        ("channel_binding=require user=cleartext", "channel_binding=require.*method password"),
        ("dbname=missing", 'database "missing" does not exist'),
    ],
)
async def test_connection_settings_that_psql_rejects_are_rejected_too(server, files, settings, cause):
    text = f"{base(server)} {settings.format(files)}"
    with pytest.raises(AssertionError, match="connection to server"):
        server.sql("SELECT 1", text)
    with pytest.raises(Unusable, match=cause):
        await connect(text)


async def test_client_certificate_must_be_from_the_servers_ca_and_may_contain_its_key(server, files):
    text = f"{base(server)} user=client-1 sslcert={files}"
    assert (await connect(f"{text}/both.pem"))[0] == "client-1"
    with pytest.raises(Unusable, match="requires a valid client certificate"):
        await connect(f"{text}/both.pem sslcertmode=disable")
    with pytest.raises(StorageError, match=r"connection to .* failed"):
        await connect(f"{text}/stranger.crt sslkey={files}/stranger.key")
    with pytest.raises(StorageError, match="does not trust the CA of the client certificate"):
        # Under TLS 1.3 the alert follows the handshake, and a write may fail first.
        await connect(f"{text}/stranger.crt sslkey={files}/stranger.key ssl_max_protocol_version=TLSv1.2")


def test_cause_of_a_connection_that_the_server_has_closed_is_named():
    connected, peer = socket.socketpair()
    with connected, peer:
        peer.shutdown(socket.SHUT_WR)
        with pytest.raises(InterfaceError) as raised:
            Connection("orbit", sock=connected, ssl_context=False)
    assert cause_of(raised.value) == "closed by the server"


async def test_statement_is_cancelled_over_tls_and_its_connection_stays_usable(server):
    def sleep(session):
        with pytest.raises(StorageError, match="SQLSTATE 57014"):
            session._run(("SELECT pg_sleep(60)",), cancel_after=0.2)
        return session._run(("SELECT 1",))

    async with store_of(state={"postgres": f"{base(server)} sslmode=require"}) as store:
        assert await store.backend._pool.run(sleep) == [[1]]


def tls_connector(server, kind=None):
    return Connector(PostgresSettings.load(f"{base(server)} sslmode=require", {}), 30, kind)


@pytest.mark.parametrize("is_closed", [False, True])
def test_failed_tls_write_does_not_fail_another_connection_of_the_thread(server, is_closed):
    connector = tls_connector(server)
    with closing(connector.connect()) as healthy, closing(connector.connect()) as broken:
        broken.interrupt()
        if is_closed:
            broken.close()  # which sends a Terminate
        else:
            with pytest.raises((ConnectionError, ssl.SSLError)):
                broken.run(("SELECT 1",))
        assert healthy.run(("SELECT 1 FROM pg_sleep(0.05)",)) == [[1]]  # only a read that has to wait is affected


def test_failed_tls_write_of_a_cursor_does_not_fail_another_connection_of_the_thread(server):
    connector = tls_connector(server, DbApiConnection)
    with closing(connector.connect()) as healthy, closing(connector.connect()) as broken:
        broken.interrupt()
        with pytest.raises((InterfaceError, ConnectionError)):
            broken.cursor().execute("SELECT 1")
        assert healthy.run(("SELECT 1 FROM pg_sleep(0.05)",)) == [[1]]


PATCHED = """
import ssl, sys
{before}
from orbit_net._transports.common.postgres.connection import Connector
from orbit_net._transports.common.postgres.settings import PostgresSettings
{after}
connector = Connector(PostgresSettings.load(sys.argv[1], {{}}), 30)
healthy, broken = connector.connect(), connector.connect()
broken.interrupt()
try:
    broken.run(("SELECT 1",))
except OSError:
    print("interrupted")
broken.close()
print(healthy.run(("SELECT ssl FROM pg_stat_ssl, pg_sleep(0.05) WHERE pid = pg_backend_pid()",)))
"""
PATCHES = {
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}


@pytest.mark.parametrize(("when", "mode"), [("before", "require"), ("after", "require"), ("before", "disable")])
@pytest.mark.parametrize("library", PATCHES)
def test_connections_work_and_can_be_interrupted_after_monkey_patching(server, library, when, mode):
    if find_spec(library) is None:
        pytest.skip(f"not applicable: {library} is not installed")
    program = PATCHED.format_map({"before": "", "after": "", when: PATCHES[library]})
    command = [sys.executable, "-c", program, f"{base(server)} sslmode={mode}"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert result.stdout == f"interrupted\n[[{mode == 'require'}]]\n", result.stderr


def test_runtime_error_of_pypys_failed_tls_write_is_a_connection_error(server, monkeypatch):
    def fail(*_):
        raise RuntimeError("cannot use string() on <cdata 'char *' NULL>")

    with closing(tls_connector(server).connect()) as connection:
        monkeypatch.setattr(ssl.SSLSocket, "sendall", fail)
        with pytest.raises(ConnectionError, match="TLS connection is broken"):
            connection.run(("SELECT 1",))


def test_connection_that_fails_at_its_first_write_is_closed_at_once(server):
    class Broken(PostgresConnection):
        def __init__(self, settings, host, address, connected):
            made.append(self)  # as a traceback does
            socket.socket.shutdown(connected, socket.SHUT_WR)
            super().__init__(settings, host, address, connected)

    made = []
    with pytest.raises(StorageError, match=r"connection to .* failed"):
        tls_connector(server, Broken).connect()
    assert made[0].socket.fileno() == -1


@pytest.mark.parametrize(
    ("user", "good", "bad"),
    [("orbit", "scram-sha-256", "md5,none"), ("cleartext", "!md5", "!password"), ("trusted", "none", "!none")],
)
async def test_require_auth_rejects_other_authentication_methods(server, user, good, bad):
    assert (await connect(f"{base(server)} user={user} require_auth={good}"))[0] == user
    with pytest.raises(Unusable, match=f"require_auth is {bad}"):
        await connect(f"{base(server)} user={user} require_auth={bad}")


PASSWORDS = [
    "two\twords",
    "key-\U0001f511\u00a0",  # not in Unicode 3.2, so the space is not mapped either
    "\u05e9\u05dc-abc\u00a0",  # both directions
    "\u05e9\u00a0\u05dc",
    "\u05e9\u00a01",
    "gru\u0308n\u00ad\u200b\u2168",
    "\u00ad",  # mapped to nothing
    "a\u0340",  # prohibited, but not after normalization
    "\u2135\u05d0",  # of both directions, but not after normalization
]


async def test_password_is_prepared_as_the_server_does_it(server):
    roles = [f"CREATE ROLE u{number} LOGIN PASSWORD '{password}'" for number, password in enumerate(PASSWORDS)]
    server.sql(";".join([*roles, "GRANT pg_read_all_data TO " + ",".join(f"u{n}" for n in range(len(roles)))]))
    await connect(base(server))
    for number, password in enumerate(PASSWORDS):
        assert (await connect(f"{base(server)} user=u{number} password='{password}'"))[0] == f"u{number}"


@pytest.mark.parametrize("method", ["scram-sha-256", "md5"])
async def test_names_that_are_not_ascii_work_in_urls_and_the_password_file(server, tmp_path, monkeypatch, method):
    name, password = f"jörg,=\U0001f511\u05e9{method}", "grün\U0001f511\u00a0"
    membership = "IN ROLE hashed" if method == "md5" else ""
    server.sql(f"SET password_encryption = '{method}'; CREATE ROLE \"{name}\" LOGIN PASSWORD '{password}' {membership}")
    server.sql(f'CREATE DATABASE "{name}" OWNER "{name}"')
    (tmp_path / "passwords").touch(0o600)
    (tmp_path / "passwords").write_text(f"*:*:{name}:{name}:{password}\n", "utf-8")
    monkeypatch.setenv("PGPASSFILE", str(tmp_path / "passwords"))
    rest = f"127.0.0.1:{server.port}/{quote(name)}?require_auth={method}"
    for text in (
        f"postgresql://{quote(name)}:{quote(password)}@{rest}",
        f"postgresql://{name}@{rest}",
        f"host=127.0.0.1 port={server.port} user={name} password={password}",
    ):
        assert (await connect(text))[0] == name


async def test_password_and_user_need_not_be_utf_8(server):
    database = server.new_database("ENCODING SQL_ASCII TEMPLATE template0")
    create = r"format('CREATE ROLE %I LOGIN SUPERUSER PASSWORD %L', E'caf\xe9', E'cl\xe9')"
    server.sql(f"DO $$ BEGIN EXECUTE {create}; END $$", database)
    async with store_of(state={"postgres": f"postgresql://caf%E9:cl%E9@127.0.0.1:{server.port}/postgres"}) as store:
        assert await store.load("A/a") is None


async def test_requirepeer_rejects_a_socket_owned_by_another_user(server):
    if sys.platform != "linux" or not hasattr(socket, "SO_PEERCRED"):
        pytest.skip("not applicable: requirepeer needs Linux and SO_PEERCRED")
    text = f"{base(server)} host={server.folder} requirepeer="
    assert (await connect(text + server.folder.owner()))[0] == "orbit"
    with pytest.raises(Unusable, match="requirepeer is someone"):
        await connect(f"{text}someone")


async def test_requirepeer_is_refused_if_python_cannot_check_it(server, monkeypatch):
    monkeypatch.delattr(socket, "SO_PEERCRED", raising=False)
    with pytest.raises(Unusable, match=r"requirepeer is .*supported"):
        await connect(f"{base(server)} host={server.folder} requirepeer=someone")


async def test_connection_uses_pg_variables_and_libpq_files_in_the_home_directory(server, site, tmp_path, monkeypatch):
    variables = {"HOME": tmp_path, "PGHOST": "127.0.0.1", "PGPORT": server.port, "PGUSER": "orbit", "PGAPPNAME": "bank"}
    for name, value in (variables | {"PGOPTIONS": "-c work_mem=7MB", "PGSSLMODE": "verify-full"}).items():
        monkeypatch.setenv(name, str(value))
    with pytest.raises(Unusable, match="certificate verify failed"):
        await connect(server.url("postgres"))
    (folder := tmp_path / ".postgresql").mkdir()
    (folder / "root.crt").write_bytes(site.authority.pem)
    with pytest.raises(Unusable, match=r"requires a password.*\.pgpass"):
        await connect("dbname=postgres")
    (tmp_path / ".pgpass").touch(0o600)
    (tmp_path / ".pgpass").write_text(f"*:{server.port}:*:orbit:" + PASSWORD.replace(":", "\\:"), "utf-8")
    assert await connect("dbname=postgres") == ["orbit", "TLSv1.3", "bank", "7MB"]
    site.client.write(folder, "postgresql")
    assert (await connect("dbname=postgres user=client-1"))[0] == "client-1"


async def test_server_without_tls_is_used_only_if_tls_is_optional(postgres_server, pgbouncer_port, monkeypatch):
    url = postgres_server.url("postgres", port=pgbouncer_port)
    assert (await connect(url))[0] == "orbit"
    monkeypatch.setenv("PGSSLMODE", "verify-full")
    with pytest.raises(Unusable, match="does not support TLS, which sslmode=verify-full requires"):
        await connect(url)


async def test_connection_fails_if_the_minimum_tls_version_exceeds_the_maximum(server):
    with pytest.raises(StorageError, match=r"(?i)protocol"):
        await connect(f"{base(server)} ssl_min_protocol_version=TLSv1.3 ssl_max_protocol_version=TLSv1.2")


def request(code, body=b""):
    return b"R" + struct.pack("!ii", len(body) + 8, code) + body


@pytest.mark.parametrize(
    ("response", "settings", "error", "cause"),
    [
        (request(3), "sslmode=disable require_auth=scram-sha-256", Unusable, "method is password"),
        (request(10, b"SCRAM-SHA-256\0\0") + request(0) + b"Z\0\0\0\5I", "sslmode=disable", Unusable, "complete SCRAM"),
        (request(10, b"SCRAM-SHA-256\0\0") + request(12, b"v="), "sslmode=disable", Unusable, "signature is wrong"),
        (request(10, b"SCRAM-SHA-256\0\0") + request(11, b"r=x,s=,i=1"), "sslmode=disable", StorageError, "invalid"),
        (request(10, b"SCRAM-SHA-256-PLUS\0\0"), "sslmode=disable", Unusable, "no supported SASL mechanism"),
        (request(7), "sslmode=disable", Unusable, "not supported"),
        (b"", "sslmode=require", StorageError, "closed by the server"),  # as a proxy does while its server is down
    ],
)
async def test_unexpected_response_is_rejected_without_sending_the_password(response, settings, error, cause):
    async def serve():
        async with await listener.accept() as client:
            received.append(await client.receive())
            await client.send(response)
            await client.send_eof()
            with suppress(anyio.BrokenResourceError):
                received.extend([data async for data in client])

    received = []
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as both, anyio.create_task_group() as tasks:
        [listener] = both.listeners
        tasks.start_soon(serve)
        port = listener.extra(anyio.abc.SocketAttribute.local_port)
        with pytest.raises(StorageError, match=cause) as caught:
            await connect(f"host=127.0.0.1 port={port} user=orbit password=s3cret {settings}")
    assert type(caught.value) is error
    assert b"s3cret" not in b"".join(received)
