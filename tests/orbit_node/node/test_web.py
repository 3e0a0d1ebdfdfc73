"""The ``[web]`` section: a node serves its application to web clients, and its own services only by name."""

import json
import subprocess
import sys

import anyio
import pytest

from orbit_net._tools.cli.node import application
from orbit_net.cli import main
from orbit_net.errors import ConfigurationError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.server import Server, WebSettings
from support.timeouts import HANG
from support.web import JSON, Http1Client, Notes

NODE = {"name": "a", "listen": "127.0.0.1:0", "raft": True, "data": ":memory:"}


def load(environment=None, **sections):
    return NodeConfig.load(environment=environment or {}, node=NODE, **sections)


def test_the_web_protocols_are_off_unless_enabled():
    assert load(web={"cors_origins": ["https://a.example"]}).web is None
    variables = {"ORBIT_NET_WEB_ENABLED": "true", "ORBIT_NET_WEB_CORS_ORIGINS": "https://a.example,http://b:1"}
    assert load(variables).web == WebSettings(cors_origins=("https://a.example", "http://b:1"))
    paths = {"health_path": "", "openapi_path": "/api"}
    assert load(web={"enabled": True, **paths}).web == WebSettings(**paths)


def test_invalid_cors_origin_is_reported_with_its_config_key():
    with pytest.raises(ConfigurationError, match=r"web\.cors_origins is .*a\.example/"):
        load(web={"enabled": True, "cors_origins": ["https://a.example/"]})


def test_web_settings_apply_unless_the_application_builds_its_own_server(monkeypatch):
    monkeypatch.setattr(application, "find_application", {"services": [Notes], "server": Server([])}.get)
    assert application.new_server("services", WebSettings())._web is not None
    with pytest.raises(ConfigurationError, match="omit --web"):
        application.new_server("server", WebSettings())


@pytest.mark.release
def test_h11_is_imported_only_for_http1():
    program = "import sys, orbit_net.node as n, orbit_net.server as s; n.OrbitNode, s.Server([], web=True)"
    subprocess.run([sys.executable, "-c", f"{program}; assert 'h11' not in sys.modules"], check=True, timeout=HANG)


@pytest.mark.anyio
@pytest.mark.slow
@pytest.mark.parametrize("named", [[], ["orbit.node.OperatorService"]])
async def test_web_clients_reach_internal_services_only_if_they_are_listed(named):
    config = load(
        web={"enabled": True, "internal_services": named},
        security={"secrets": ["0123456789abcdefghijklmnopqrstuvwxyzABCD"]},
    )
    with anyio.fail_after(HANG):
        async with OrbitNode(config, [Notes()]) as node:
            host, _, port = node.address.rpartition(":")
            async with await anyio.connect_tcp(host, int(port)) as stream:
                client, reached = Http1Client(stream), set()
                for path in node.server._handlers:
                    if (await client.request("PUT", path, JSON)).status != 404:
                        reached.add(path.split("/")[1])
                assert (await client.post("Write")).status == 200
    public = {name for name in reached if name.startswith(("grpc.health.", "grpc.reflection."))}
    assert reached - public == {"test.Notes", *named}


def test_web_section_passes_its_json_proxy_and_log_keys_to_the_server():
    keys = {"json_defaults": True, "json_proto_names": True, "access_log": True, "trusted_proxies": ["127.0.0.0/8"]}
    keys["json_strict"] = True
    assert load(web={"enabled": True, "event_keepalive": "2s", **keys}).web == WebSettings(event_keepalive=2, **keys)


PATCH = {"info": {"title": "Läden", "x-ids": [1, {"a": True}]}}


def with_patch(folder, lines):
    file = folder / "node.toml"
    file.write_text(f"[node]\nname = 'a'\n[web]\nenabled = true\n{lines}\n", "utf-8")
    return file


@pytest.mark.parametrize(
    ("lines", "patch"),
    [
        ("[web.openapi_patch.info]\ntitle = 'Läden'\nx-ids = [1, {a = true}]", PATCH),
        ("""openapi_patch = ' {"tags": null}'""", {"tags": None}),
        ("openapi_patch = 'patch.json'", PATCH | {"tags": None}),
    ],
)
def test_an_openapi_patch_is_a_table_or_json_text_or_a_file_beside_the_configuration(tmp_path, capsys, lines, patch):
    (tmp_path / "patch.json").write_text(json.dumps(PATCH | {"tags": None}), "utf-16")
    file = with_patch(tmp_path, lines)
    assert NodeConfig.load(file, environment={}).web.openapi_patch == patch
    assert main(["config", "show", str(file)]) == 0
    file.write_text(capsys.readouterr().out, "utf-8")
    assert NodeConfig.load(file, environment={}).web.openapi_patch == patch


def test_an_openapi_patch_can_come_from_a_variable_or_the_program():
    variables = {"ORBIT_NET_WEB_ENABLED": "1", "ORBIT_NET_WEB_OPENAPI_PATCH": json.dumps(PATCH)}
    assert (
        load(variables).web
        == load(web={"enabled": True, "openapi_patch": PATCH}).web
        == WebSettings(openapi_patch=PATCH)
    )


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("{ info.version = 2024-01-31 }", "dates and times in quotes"),
        ("{ a = nan }", "float"),
        ("'{,}'", "line 1 column 2"),
        ("'list.json'", "must contain a JSON object"),
        ("'missing.json'", "cannot be read"),
    ],
)
def test_an_invalid_openapi_patch_is_reported_with_its_line_and_cause(tmp_path, value, cause):
    (tmp_path / "list.json").write_text("[]", "utf-8")
    with pytest.raises(ConfigurationError, match=rf"node\.toml:5: web\.openapi_patch is .*{cause}"):
        NodeConfig.load(with_patch(tmp_path, f"openapi_patch = {value}"), environment={})
