"""Runs real HAProxy, Caddy and nginx with the configurations of ``docs/deploy``.

By default Caddy opens an admin port and contacts certificate authorities. The manual's file switches that off, and the
proxies run only in a network namespace with loopback alone: use ``make proxies``.
"""

import itertools
import shutil
import signal
import socket
import subprocess
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import pytest

from support.etcd_server import free_ports
from support.timeouts import HANG

DEPLOY = Path(__file__).parents[2] / "docs" / "deploy"
_PROGRAMS = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"


def _is_isolated():
    return hasattr(socket, "if_nameindex") and [name for _, name in socket.if_nameindex()] == ["lo"]


needs_namespace = pytest.mark.skipif(not _is_isolated(), reason="not applicable outside the namespace of make proxies")


class Proxy:
    """A running proxy. Clients reach it at ``target``, over TLS."""

    program = file = ""
    started = reloaded = ""
    """Texts of which the log gains one at each start or reload, and at each reload."""
    to_tls_servers = ()
    """The edits after which the proxy connects to its servers over TLS, as the manual describes them."""

    def __init__(self, site, upstreams, port, edits):
        self.port = port
        self.target = f"localhost:{self.port}"
        self.root = Path(tempfile.mkdtemp(dir=site.directory))
        self.log, self.config = self.root / "log", self.root / self.file
        self.process = None
        pair = [(site.directory / name).read_bytes() for name in ("server.crt", "server.key")]
        (site.directory / "server.pem").write_bytes(b"".join(pair))
        first, second = itertools.islice(itertools.cycle(upstreams), 2)
        places = {
            "orbit.example.com": "localhost",
            "8443": str(port),
            "/etc/orbit-net": str(site.directory),
            "10.0.0.1:50051": first,
            "10.0.0.2:50051": second,
        }
        self.text = (DEPLOY / self.file).read_text("utf-8")
        for old, new in edits:
            assert old in self.text
            self.text = self.text.replace(old, new)
        for old, new in places.items():
            self.text = self.text.replace(old, new)
        self.config.write_text(self.text)

    async def logged(self, text, count):
        """Wait until the log has ``text`` so many times."""
        with anyio.fail_after(HANG):
            while self.log.read_text().count(text) < count:
                assert self.process.poll() is None, self.log.read_text()
                await anyio.sleep(0.01)

    async def reload(self):
        """Reload the configuration, and return when new connections use it."""
        before = self.log.read_text().count(self.reloaded)
        self.request_reload()
        await self.logged(self.reloaded, before + 1)


class HAProxy(Proxy):
    program, file = "haproxy", "haproxy.cfg"
    started = reloaded = "Loading success"
    to_tls_servers = (("proto h2", "ssl ca-file /etc/orbit-net/ca.crt alpn h2 check-alpn h2"),)

    def arguments(self):
        [self.master_port] = free_ports(1)
        return ["-W", "-db", "-S", f"127.0.0.1:{self.master_port}", "-f", self.config]

    async def reload(self):
        # The master logs its success, and then executes itself again. Until it responds, it ignores the signal.
        with anyio.fail_after(HANG):
            while not await self._master_responds():
                await anyio.sleep(0.01)
        await super().reload()

    async def _master_responds(self):
        try:
            async with await anyio.connect_tcp("127.0.0.1", self.master_port) as master:
                await master.send(b"show proc\n")
                return bool(await master.receive())
        except (OSError, anyio.EndOfStream, anyio.BrokenResourceError):
            return False

    def request_reload(self):
        self.process.send_signal(signal.SIGUSR2)


class Caddy(Proxy):
    program, file = "caddy", "Caddyfile"
    started, reloaded = "serving initial configuration", "autosaved config"
    to_tls_servers = (
        ("h2c://", "https://"),
        ("lb_policy", "transport http {\ntls_trusted_ca_certs /etc/orbit-net/ca.crt\n}\nlb_policy"),
    )

    def arguments(self):
        return ["run", "--watch", "--adapter", "caddyfile", "--config", self.config]

    def request_reload(self):
        # Caddy ignores a file whose meaning is unchanged.
        self.text = self.text.replace("lb_policy", "header_up +x-reload 1\nlb_policy")
        draft = self.root / "draft"
        draft.write_text(self.text)
        draft.replace(self.config)


class Nginx(Proxy):
    program, file = "nginx", "nginx.conf"
    started, reloaded = "start worker process ", "gracefully shutting down"
    to_tls_servers = (
        ("grpc://", "grpcs://"),
        ("grpc_pass", "grpc_ssl_verify on; grpc_ssl_name localhost; grpc_ssl_trusted_certificate ../ca.crt; grpc_pass"),
    )

    def arguments(self):
        folders = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        paths = "".join(f"{name}_temp_path {self.root}/{name};" for name in folders)
        main = self.root / "main.conf"
        main.write_text(
            f"daemon off; user root; pid {self.root}/pid; error_log stderr notice; events {{}}"
            f"http {{ access_log off; {paths} include {self.config}; }}"
        )
        return ["-p", self.root, "-e", "stderr", "-c", main]

    def request_reload(self):
        self.process.send_signal(signal.SIGHUP)


@asynccontextmanager
async def running_proxy(kind, site, *upstreams, port=None, edits=()):
    """Yield a :class:`Proxy` in front of one or two servers. ``edits`` are pairs of old and new text for its file."""
    assert _is_isolated()
    program = shutil.which(kind.program, path=_PROGRAMS)
    if program is None:
        pytest.skip(f"{kind.program} is not installed: run .ci/install")
    proxy = kind(site, upstreams, port or free_ports(1)[0], edits)
    command, environment = [program, *proxy.arguments()], {"HOME": str(proxy.root), "PATH": _PROGRAMS}
    with (
        proxy.log.open("a") as log,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment) as proxy.process,
    ):
        try:
            await proxy.logged(kind.started, 1)
            yield proxy
        finally:
            # Caddy would wait for its open streams. The others must first end their workers.
            proxy.process.send_signal(signal.SIGKILL if kind is Caddy else signal.SIGTERM)
