"""No security setting is silently without effect, however a server is started.

Each is given without what it depends on. The start must then fail, or warn, unless the setting needs nothing else.
A new key, flag or argument fails a test here until it is classified.
"""

import inspect
import json
import marshal
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, replace
from types import SimpleNamespace

import anyio
import pytest

from orbit_net import grpcio, sync
from orbit_net._orbit_node.node.configuration.keys import KEYS, SECTIONS
from orbit_net._orbit_node.node.configuration.unused import SECURITY_KEYS, unused_settings
from orbit_net._rpc.server.startup import Startup
from orbit_net._tools.cli.node import program, serve
from orbit_net._tools.cli.node.application import new_server
from orbit_net._tools.cli.node.demands import check_server
from orbit_net.cli import main
from orbit_net.errors import ConfigurationError
from orbit_net.grpclib.server import Server as GrpclibServer
from orbit_net.interceptors import BearerAuthentication
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.raft import RaftConsensus, RaftService
from orbit_net.security import ClusterSecurity
from orbit_net.server import (
    AsgiApplication,
    ConnectionLimits,
    Server,
    ServerSettings,
    TlsConfig,
    WebSettings,
    serve_workers,
)
from support.certificates import Authority, Site
from support.echo import Echo

pytestmark = pytest.mark.anyio

REFUSES, WARNS, WORKS = "refuses", "warns", "works"
ANY_PORT = "127.0.0.1:0"
NODE = {"name": "a", "listen": ANY_PORT, "data": ":memory:"}
SECRET = "hush: only for this example"

ALONE = {
    "node.anonymous": ("false", REFUSES),
    "security.certificate": ("server.crt", REFUSES),
    "security.private_key": ("server.key", REFUSES),
    "security.password": (SECRET, WARNS),
    "security.ca": ("ca.crt", REFUSES),
    "security.client_verification": ("required", REFUSES),
    "security.minimum_version": ("1.3", WARNS),
    "security.secrets": (SECRET, WORKS),
    "security.trusted": ("192.0.2.0/24", WORKS),
    "security.trust_loopback": ("false", WORKS),
    "directory.user": ("ann", WARNS),
    "directory.password": (SECRET, WARNS),
    "directory.ca": ("ca.crt", WARNS),
    "directory.certificate": ("both.pem", WARNS),
    "directory.private_key": ("server.key", WARNS),
    "directory.protected": ("true", WARNS),
    "state.password": (SECRET, REFUSES),
    "web.allowed_hosts": ("shop.example", WARNS),
    "web.cors_origins": ("https://shop.example", WARNS),
    "web.cors_credentials": ("true", WARNS),
    "web.internal_services": ("etcdserverpb.KV", WARNS),
    "web.trusted_proxies": ("192.0.2.1", WARNS),
}
"""The value of each security key, and what a node does that has no other."""
OTHER_KEYS = {
    "node": "name namespace listen advertise data joins replace_damaged raft tags insecure",
    "directory": "kind endpoints prefix lease rebalance withdraw",
    "state": "postgres connections timeout",
    "server": "max_concurrent_streams max_receive_message max_request_memory max_header_list compression backlog "
    "hide_methods cancellation cleanup_timeout overload_status",
    "web": "enabled health_path openapi_path openapi_patch docs_path json_defaults json_proto_names json_strict "
    "access_log event_keepalive",
    "telemetry": "metrics log_level log_format reflection channelz traces",
}
TUNING = ("peers", "transport.", "actors.", "raft.", "transactions.", "drain.")

ARGUMENTS = {
    Server: ("tls web", "services codec status_details_codec settings interceptors random executor router insecure"),
    Server.listen: ("tls address", "reuse_port sockets"),
    Server.serve: ("address", "reuse_port signals grace background task_status"),
    sync.Server: ("tls web", "services codec settings interceptors executor router insecure"),
    serve_workers: ("address", "factory workers threads grace backlog backend_options task_status"),
    AsgiApplication: ("web settings", "services codec status_details_codec interceptors executor router"),
    OrbitNode: ("config authenticate", "services state_machine interceptors placement"),
    GrpclibServer.start: ("ssl", "host port path family flags sock backlog reuse_address reuse_port"),
    grpcio.server: ("options xds", "thread_pool handlers interceptors maximum_concurrent_rpcs compression"),
    grpcio.ssl_server_credentials: ("root_certificates require_client_auth", "private_key_certificate_chain_pairs"),
    serve.run: ("config web cors_origin openapi", "application listen workers threads loop reload json"),
    TlsConfig: (
        "certificate private_key password ca client_verification minimum_version provider",
        "server_name poll_interval",
    ),
    ClusterSecurity: ("tls identify allow trusted trust_loopback", "secret authorize"),
    BearerAuthentication: ("exempt", "verify"),
}
"""The arguments whose protection depends on others, and those that always apply or do not concern a server's access."""


def test_every_key_flag_and_argument_is_classified():
    others = {f"{section}.{name}" for section, names in OTHER_KEYS.items() for name in names.split()}
    assert {name for name in KEYS if not name.startswith(TUNING)} == {*ALONE, *others}
    assert set(SECURITY_KEYS) == ALONE.keys() - {"state.password"}
    assert inspect.signature(WebSettings).parameters.keys() < inspect.signature(SECTIONS["web"]).parameters.keys()
    for function, names in ARGUMENTS.items():
        assert inspect.signature(function).parameters.keys() - {"self"} == set(" ".join(names).split()), function


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    site = Site(tmp_path)
    (tmp_path / "both.pem").touch(0o600)
    (tmp_path / "both.pem").write_bytes(site.server.chain + site.server.key_pem())
    return site


@pytest.fixture
def outcome(caplog):
    async def of(start, *arguments, **options):
        caplog.clear()
        try:
            await start(*arguments, **options)
        except (ConfigurationError, ValueError, NotImplementedError) as error:
            return REFUSES if "hush" not in str(error) else "shows a secret"
        assert "hush" not in caplog.text
        loggers = {each.name for each in caplog.records if each.levelname == "WARNING"}
        return WARNS if loggers & {"orbit_net.security", "orbit_net.server", "orbit_net.interceptor"} else WORKS

    return of


async def start_node(file=None, *, environment=None, hooks=None, authenticate=None, services=(), **given):
    config = NodeConfig.load(file, environment=environment or {}, node=NODE | given.pop("node", {}), **given)
    if hooks:
        config = replace(config, security=ClusterSecurity(**hooks))
    async with OrbitNode(config, services, authenticate=authenticate):
        pass


def file_with(site, key):
    file = site.directory / "node.toml"
    file.write_text(f'node.name = "a"\n{key} = {json.dumps(KEYS[key].kind.parse(ALONE[key][0]))}\n')
    return str(file)


@pytest.mark.slow
async def test_each_key_alone_in_a_file_a_variable_and_the_program(site, outcome):
    for key, (text, expected) in ALONE.items():
        section, name = key.split(".")
        assert await outcome(start_node, file_with(site, key)) == expected, key
        assert await outcome(start_node, environment={KEYS[key].variable: text}) == expected, key
        assert await outcome(start_node, **{section: {name: KEYS[key].kind.parse(text)}}) == expected, key


@pytest.mark.slow
def test_config_check_agrees_with_the_node(site, capsys):
    for key, (_, expected) in ALONE.items():
        assert main(["config", "check", file_with(site, key)]) == (expected == REFUSES), key
        assert (f"warning: {key}" in capsys.readouterr().err) == (expected == WARNS), key


@pytest.mark.slow
async def test_combinations_on_a_node(site, outcome):
    tls, secret = {"certificate": "both.pem", "ca": "ca.crt"}, {"secrets": [SECRET]}
    proxy = {"enabled": True, "trusted_proxies": ["127.0.0.1"]}
    variable = {"ORBIT_NET_SECURITY_CLIENT_VERIFICATION": "required"}
    for expected, given in [
        (WORKS, {"security": {**tls, **secret}}),
        (WORKS, {"security": {**tls, "client_verification": "none"}}),
        (WORKS, {"security": {**tls, "client_verification": "required"}, "environment": variable}),
        (WORKS, {"security": {**secret, "trust_loopback": False}, "web": proxy}),
        (WORKS, {"web": {**proxy, "enabled": False}}),
        (WORKS, {"hooks": {"authorize": str}}),
        (WORKS, {"hooks": {"authorize": str}, "services": [Echo()], "authenticate": BearerAuthentication(bool)}),
        (WORKS, {"security": {"secrets": [], "trusted": ["127.0.0.1"]}, "services": [Echo()]}),
        (WORKS, {"security": {"secrets": ["$k3Jx9{Qw}7Lm2Zp0a"]}}),
        (WARNS, {"hooks": {"authorize": str}, "services": [Echo()]}),
        (WARNS, {"security": {"trusted": ["127.0.0.1"]}, "authenticate": BearerAuthentication(bool)}),
        (WARNS, {"security": {"secrets": []}}),
        (REFUSES, {"security": {"secrets": ["${hush_cluster_secret}"]}}),
        (REFUSES, {"security": {"secrets": ["replace with 16 or more random bytes"]}}),
        (REFUSES, {"security": tls}),
        (REFUSES, {"security": {"client_verification": "optional"}}),
        (REFUSES, {"security": {"client_verification": "none"}, "environment": variable}),
        (WORKS, {"security": secret, "web": proxy}),
        (WARNS, {"security": {**secret, "trust_loopback": True}, "web": proxy}),
        (WARNS, {"hooks": {"allow": bool}}),
        (WARNS, {"hooks": {"identify": lambda peer: None, "trusted": ["192.0.2.1"]}}),
        (REFUSES, {"security": secret, "environment": variable}),
        (REFUSES, {"security": {"certificate": "both.pem"}, "environment": variable}),
        (REFUSES, {"security": {"trust_loopback": False, "trusted": ["0.0.0.0/0"]}}),
        (REFUSES, {"security": {"trust_loopback": False}, "directory": {"kind": "raft"}}),
        (REFUSES, {"directory": {"kind": "raft", "protected": True}}),
        (REFUSES, {"authenticate": BearerAuthentication(bool)}),
    ]:
        assert await outcome(start_node, **given) == expected, given
    etcd = {"kind": "etcd", "endpoints": ["etcd.invalid:1"], "private_key": "server.key"}
    [text] = unused_settings(NodeConfig.load(environment={}, node=NODE, directory=etcd), serves_keyspace=False)
    assert "without directory.certificate" in text


@pytest.mark.slow
@pytest.mark.parametrize("application", ["services", "server", "node", "factory", "lifespan"])
def test_serve_never_ignores_a_variable(application, site, monkeypatch, caplog, capsys):
    async def do_not_run(*arguments):
        pass

    async def lifespan():
        yield node

    node = OrbitNode(NodeConfig.load(environment={}, node=NODE))
    module = SimpleNamespace(services=[], server=Server([]), node=node, factory=lambda: node, lifespan=lifespan)
    monkeypatch.setitem(sys.modules, "walked", module)
    monkeypatch.syspath_prepend(site.directory)
    monkeypatch.setattr(program, "_run_node", do_not_run)
    monkeypatch.setattr(program, "_run_server", do_not_run)
    monkeypatch.setattr(program, "CommandStartup", Startup)
    if application in ("factory", "lifespan"):
        monkeypatch.setenv("ORBIT_NET_NODE_NAME", "a")
    assert main(["serve", f"walked:{application}"]) == 0
    assert "security" not in caplog.text
    for key in SECURITY_KEYS:
        caplog.clear()
        with monkeypatch.context() as patch:
            patch.setenv(KEYS[key].variable, ALONE[key][0])
            has_refused = main(["serve", f"walked:{application}"]) != 0
        assert has_refused or "check the security settings" in caplog.text, key
        if application in ("services", "server"):
            assert has_refused == (key == "security.client_verification"), key
        elif key in ("security.certificate", "security.client_verification", "security.secrets", "node.anonymous"):
            assert has_refused, key
        elif key in ("security.password", "security.minimum_version"):
            assert not has_refused, key
        assert "hush" not in caplog.text + capsys.readouterr().err


async def test_serve_accepts_a_server_that_passes_tls_to_listen(site, monkeypatch):
    async def lifespan():
        async with Server([]) as server:
            await server.listen(ANY_PORT, tls=site.for_mtls())
            yield server

    monkeypatch.setitem(sys.modules, "walked", SimpleNamespace(lifespan=lifespan))
    monkeypatch.syspath_prepend(site.directory)
    monkeypatch.setenv("ORBIT_NET_SECURITY_CLIENT_VERIFICATION", "required")
    async with new_server("walked:lifespan") as server:
        assert server.addresses


@pytest.mark.parametrize(("name", "warns"), [("CONFG", True), ("SECURTY_CA", True), ("VERSION", False)])
def test_plain_server_warns_of_a_misspelt_variable(name, warns, monkeypatch, caplog):
    monkeypatch.setenv(f"ORBIT_NET_{name}", SECRET)
    check_server(may_have_tls=False)
    assert ("is not known" in caplog.text) == warns
    assert "hush" not in caplog.text


def test_default_settings_are_plain_data():
    for settings in (TlsConfig(), SECTIONS["security"]()):
        assert type(settings.client_verification) is str
        assert marshal.dumps(asdict(settings))


@pytest.mark.slow
async def test_context_with_a_bundle_of_roots_does_not_warn(site, outcome):
    context = context_with_ca(ssl.CERT_NONE)
    context.load_verify_locations(cadata="".join(Authority(f"root {number}").pem.decode() for number in range(10)))
    assert await outcome(start_server, tls=context) == WORKS


async def start_server(address=ANY_PORT, services=(), **options):
    async with Server(services, **options) as server:
        await server.listen(address)


async def start_listener(address=ANY_PORT, tls=None):
    async with Server([]) as server:
        await server.listen(address, tls=tls)


async def start_blocking(address=ANY_PORT, **options):
    def start():
        with sync.Server([], **options) as server:
            server.listen(address)

    await anyio.to_thread.run_sync(start)


async def start_asgi(**options):
    async with AsgiApplication([], **options):
        pass


def context_with_ca(verify_mode):
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile="ca.crt")
    context.load_cert_chain("both.pem")
    context.verify_mode = verify_mode
    return context


@pytest.mark.parametrize("start", [start_server, start_listener, start_blocking])
async def test_tls_arguments(start, site, outcome):
    own = {"certificate": "both.pem"}
    for expected, given in [
        (WORKS, own),
        (WORKS, {**own, "ca": "ca.crt", "client_verification": "none"}),
        (WORKS, {**own, "ca": "ca.crt", "client_verification": "required"}),
        (REFUSES, {**own, "ca": "ca.crt"}),
        (REFUSES, {**own, "client_verification": "optional"}),
        (REFUSES, {"ca": "ca.crt", "client_verification": "required"}),
        (REFUSES, {"private_key": "server.key"}),
        (REFUSES, {"password": SECRET}),
        (REFUSES, {"minimum_version": "1.3"}),
        (REFUSES, {"provider": lambda: None}),
    ]:
        assert await outcome(lambda given=given: start(tls=TlsConfig(**given))) == expected, given
    assert await outcome(start, f"https://{ANY_PORT}") == REFUSES
    assert await outcome(start, tls=context_with_ca(ssl.CERT_NONE)) == REFUSES
    assert await outcome(start, tls=context_with_ca(ssl.CERT_REQUIRED)) == WORKS


@pytest.mark.parametrize("start", [start_server, start_asgi, start_blocking])
async def test_web_and_interceptor_arguments(start, outcome):
    assert await outcome(start, web=WebSettings(internal_services=["etcdserverpb.KV"])) == WORKS
    assert await outcome(lambda: start(web=WebSettings(internal_services=["shop.Admin"]))) == REFUSES
    assert await outcome(start, web=WebSettings(cors_credentials=True)) == WARNS
    assert await outcome(lambda: start(interceptors=[BearerAuthentication(bool, exempt=["Check"])])) == WARNS
    settings = ServerSettings(connections=ConnectionLimits(per_peer=1))
    assert await outcome(start, settings=settings) == (WARNS if start is start_asgi else WORKS)


async def test_server_of_embedded_services_needs_their_tls(site, outcome):
    security = ClusterSecurity(tls=site.for_server(ca=site.ca))
    services = [RaftService(RaftConsensus(NodeId("a"), [NodeId("a")], security=security))]
    assert await outcome(start_server, services=services) == WARNS
    assert await outcome(start_server, services=services, tls=security.tls) == WORKS


async def test_adapters(site, outcome):
    async def start_grpclib(verify_mode):
        server = GrpclibServer([])
        await server.start("127.0.0.1", 0, ssl=context_with_ca(verify_mode))
        server.close()
        await server.wait_closed()

    def run_grpcio(roots, is_required, options=None, xds=False):
        pairs = [(site.server.key_pem(), site.server.chain)]
        credentials = grpcio.ssl_server_credentials(pairs, roots, is_required)
        with ThreadPoolExecutor(1) as pool:
            server = grpcio.server(pool, options=options, xds=xds)
            server.add_secure_port(ANY_PORT, credentials)
            server.start()
            server.stop(None).wait()

    assert await outcome(start_grpclib, ssl.CERT_NONE) == REFUSES
    assert await outcome(start_grpclib, ssl.CERT_REQUIRED) == WORKS
    for expected, *arguments in [
        (WORKS, None, False),
        (WORKS, site.authority.pem, True),
        (REFUSES, site.authority.pem, False),
        (REFUSES, None, True),
        (REFUSES, None, False, [("grpc.authorization_policy_provider", 1)]),
        (REFUSES, None, False, None, True),
    ]:
        assert await outcome(anyio.to_thread.run_sync, run_grpcio, *arguments) == expected


@pytest.mark.parametrize(
    ("hosts", "peers", "others", "warns"),
    [
        (("localhost", "127.0.0.1"), "ab", {}, True),
        (("a", "orbit://default/b"), "ab", {}, True),
        (("localhost", "orbit://default/a"), "ab", {}, False),
        (("a",), "ab", {}, False),
        (("localhost",), "a", {}, False),
        (("localhost",), "ab", {"secrets": ["a secret of a cluster"]}, False),
    ],
)
def test_node_with_peers_warns_of_a_certificate_that_does_not_name_it(tmp_path, hosts, peers, others, warns):
    Authority().issue(hosts=hosts).write(tmp_path)
    files = {"certificate": str(tmp_path / "node.crt"), "private_key": str(tmp_path / "node.key")}
    addresses = {name: f"127.0.0.1:{port}" for port, name in enumerate(peers, 1)}
    config = NodeConfig.load(environment={}, node=NODE, peers=addresses, security=files | others)
    assert any("orbit://default/a" in text for text in unused_settings(config, serves_keyspace=False)) is warns
