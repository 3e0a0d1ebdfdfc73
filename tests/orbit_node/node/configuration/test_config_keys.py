"""Validation of every configuration key, with cases generated from the table of keys."""

import re
from dataclasses import fields

import pytest

from orbit_net._orbit_node.node.configuration.keys import KEYS, PEERS, REQUIRED, SECTIONS
from orbit_net._orbit_node.node.configuration.kinds import (
    Bytes,
    Choice,
    Count,
    Factor,
    FilePath,
    Flag,
    HostPort,
    Listing,
    MergePatch,
    Secret,
    Span,
    SpanRange,
    StatusName,
    Table,
    Text,
    UrlPath,
    WholeSeconds,
)
from orbit_net._orbit_node.node.configuration.sources import read_settings
from orbit_net.node import ConfigValidationError, NodeConfig

pytestmark = pytest.mark.once

WRONG = {
    Bytes: ("[1]", "'16 parsecs'"),
    Choice: ("5", "'something else'"),
    StatusName: ("14", "'ABORTED'"),
    Count: ("'many'", "-1"),
    HostPort: ("5", "'no port'"),
    Factor: ("'twice'", "0.5"),
    FilePath: ("5", "''"),
    Flag: ("2", "'maybe'"),
    Listing: ("{ a = 1 }", "['']"),
    MergePatch: ("5", "'missing.json'"),
    Secret: ("5", "''"),
    Span: ("[1]", "-1"),
    SpanRange: ("1", "[2, 1]"),
    Table: ("5", "{ a = '' }"),
    Text: ("5", "''"),
    UrlPath: ("5", "'healthz'"),
    WholeSeconds: ("[1]", "'2500ms'"),
}
"""For each kind a value of a wrong type, and one of the right type that is not allowed, as TOML has them."""


def text_of(name, value):
    """Return a file that sets one key, and what a node needs."""
    section, _, last = name.rpartition(".")
    node = [] if name == REQUIRED else ["name = 'a'"]
    lines = [f"{last} = {value}"]
    if section == "node" or not section:
        return "\n".join([*([] if section else lines), "[node]", *node, *(lines if section else [])]) + "\n"
    return "\n".join(["[node]", *node, f"[{section}]", *lines]) + "\n"


def mistakes_of(tmp_path, text, **environment):
    """Return what is wrong with a file, as lines."""
    file = tmp_path / "node.toml"
    file.write_text(text, "utf-8")
    with pytest.raises(ConfigValidationError) as caught:
        NodeConfig.load(file, environment=environment)
    return str(caught.value).splitlines()


@pytest.mark.slow
@pytest.mark.parametrize("which", [0, 1], ids=["type", "value"])
@pytest.mark.parametrize("name", KEYS)
def test_invalid_value_of_any_config_key_is_reported_with_file_and_line(name, which, tmp_path):
    key = KEYS[name]
    value = WRONG[Secret if isinstance(key.kind, Secret) else type(key.kind)][which]
    text = text_of(name, value)
    line = 1 + next(number for number, line in enumerate(text.splitlines()) if line.endswith(f" = {value}"))
    [mistake] = mistakes_of(tmp_path, text)
    shown = r"\*\*\*" if key.secret else ".+"
    pattern = rf"{re.escape(str(tmp_path / 'node.toml'))}:{line}: {re.escape(name)}[^ ]* is {shown}; it must be .+"
    assert re.fullmatch(pattern, mistake)


@pytest.mark.slow
@pytest.mark.parametrize("name", KEYS)
def test_invalid_value_of_any_environment_variable_is_reported_by_name(name):
    key = KEYS[name]
    if type(key.kind) in (Text, FilePath) or isinstance(key.kind, Secret):
        text = ""
    elif isinstance(key.kind, Listing):
        text = ","
    else:
        text = "?"
    environment = {KEYS[REQUIRED].variable: "a", key.variable: text}
    with pytest.raises(ConfigValidationError) as caught:
        NodeConfig.load(environment=environment)
    [mistake] = str(caught.value).splitlines()
    assert re.fullmatch(rf"\${key.variable}: {re.escape(name)}[^ ]* is .+; it must be .+", mistake)


@pytest.mark.slow
@pytest.mark.parametrize("name", KEYS)
def test_misspelt_config_key_error_suggests_the_nearest_key(name, tmp_path):
    [mistake, *_] = [line for line in mistakes_of(tmp_path, text_of(f"{name}x", "1")) if "is not known" in line]
    assert re.search(f": {name}x .* {name}$", mistake)


@pytest.mark.slow
@pytest.mark.parametrize("name", KEYS)
def test_misspelt_environment_variable_error_suggests_the_nearest_name(name):
    key = KEYS[name]
    with pytest.raises(ConfigValidationError) as caught:
        NodeConfig.load(environment={KEYS[REQUIRED].variable: "a", f"{key.variable}X": "1"})
    assert re.fullmatch(rf"\${key.variable}X: .* {key.variable}", str(caught.value))


@pytest.mark.parametrize("name", KEYS)
def test_default_of_every_config_key_passes_its_own_validation(name):
    key = KEYS[name]
    if key.default is not None:
        assert key.kind.read(key.default) == key.default


def test_config_section_that_is_not_a_table_is_rejected(tmp_path):
    for section in SECTIONS:
        lines = mistakes_of(tmp_path, f"{section} = 5\n" + ("" if section == "node" else "[node]\nname = 'a'\n"))
        assert re.search(f"node.toml:1: {section} is 5.*table", lines[-1])


def test_variables_of_the_grpc_runtime_are_ignored_by_the_config_loader():
    switches = {"ORBIT_NET_PROTOCOL": "connect", "ORBIT_NET_PB2_CODEC": "off"}
    assert NodeConfig.load(environment={**switches, "ORBIT_NET_NODE_NAME": "a"}).node.name == "a"


def test_kubernetes_service_variables_are_ignored_by_the_config_loader():
    service = {
        "ORBIT_NET_SERVICE_HOST": "10.0.0.1",
        "ORBIT_NET_PORT": "tcp://10.0.0.1:1",
        "ORBIT_NET_SERVICE_PORT": "1",
    }
    more = {"ORBIT_NET_PORT_50051_TCP_ADDR": "10.0.0.1", "ORBIT_NET_A_SERVICE_PORT_GRPC": "1"}
    assert NodeConfig.load(environment={**service, **more, "ORBIT_NET_NODE_NAME": "a"}).node.name == "a"
    for key in KEYS.values():
        settings = read_settings(None, {key.variable: "?"}, {"node": {"name": "a"}})
        assert settings.mistakes or settings.keys[key.name].place != "default"


def test_invalid_peer_address_is_reported_on_its_own_line(tmp_path):
    text = "[node]\nname = 'a'\n\n[peers]\na = 'h:1'\nb = 'h'\n"
    [mistake] = mistakes_of(tmp_path, text)
    assert mistake.startswith(f"{tmp_path / 'node.toml'}:6: {PEERS}.b is 'h'")


ONLY_IN_CODE = {
    "raft.core",
    "raft.trusted",
    "server.accept_compression",
    "server.adaptive_window",
    "server.connection_window",
    "server.connections",
    "server.flood",
    "server.keepalive",
    "server.life",
    "server.max_send_message",
    "server.patience",
    "server.response_headers",
    "server.stream_window",
}


def test_each_setting_has_a_key_or_is_listed_as_only_in_code():
    settings = {f"{section}.{field.name}" for section, kind in SECTIONS.items() for field in fields(kind)}
    assert settings - KEYS.keys() == ONLY_IN_CODE, "add the setting to configuration/keys.py, or to ONLY_IN_CODE"


def with_directory(kind, name, peers=0):
    addresses = {f"n{number}": f"127.0.0.1:{number + 1}" for number in range(peers)}
    node = {"name": name, "data": ":memory:"}
    return NodeConfig.load(environment={}, node=node, directory={"kind": kind}, peers=addresses)


def test_more_peers_than_raft_allows_are_rejected_only_with_raft():
    with_directory("raft", "n0", peers=1_000)
    with_directory("static", "n0", peers=1_001)
    with pytest.raises(ConfigValidationError, match="1001 nodes"):
        with_directory("raft", "n0", peers=1_001)


def test_name_that_the_directory_cannot_store_is_rejected():
    longest = "n" * (512 - len("default"))
    with_directory("raft", longest)
    with_directory("static", longest + "n")
    with pytest.raises(ConfigValidationError, match="513 characters"):
        with_directory("raft", longest + "n")
