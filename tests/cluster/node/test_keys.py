"""Every key of the configuration is checked, wherever it is said; the cases are made of the table of keys."""

import re

import pytest

from orbit_net._cluster.node.keys import KEYS, PEERS, REQUIRED, SECTIONS
from orbit_net._cluster.node.kinds import (
    Bytes,
    Choice,
    Count,
    Factor,
    FilePath,
    Flag,
    HostPort,
    Listing,
    Secret,
    Span,
    SpanRange,
    Table,
    Text,
    UrlPath,
    WholeSeconds,
)
from orbit_net._cluster.node.sources import read_settings
from orbit_net.node import ConfigurationMistakes, NodeConfig

pytestmark = pytest.mark.once

WRONG = {
    Bytes: ("[1]", "'16 parsecs'"),
    Choice: ("5", "'something else'"),
    Count: ("'many'", "-1"),
    HostPort: ("5", "'no port'"),
    Factor: ("'twice'", "0.5"),
    FilePath: ("5", "''"),
    Flag: ("2", "'maybe'"),
    Listing: ("{ a = 1 }", "['']"),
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
    with pytest.raises(ConfigurationMistakes) as caught:
        NodeConfig.load(file, environment=environment)
    return str(caught.value).splitlines()


@pytest.mark.parametrize("which", [0, 1], ids=["type", "value"])
@pytest.mark.parametrize("name", KEYS)
def test_a_wrong_value(name, which, tmp_path):
    """The error has the file and the line, the key, the value unless it is secret, and what is allowed."""
    key = KEYS[name]
    value = WRONG[Secret if isinstance(key.kind, Secret) else type(key.kind)][which]
    text = text_of(name, value)
    line = 1 + next(number for number, line in enumerate(text.splitlines()) if line.endswith(f" = {value}"))
    [mistake] = mistakes_of(tmp_path, text)
    shown = r"\*\*\*" if key.secret else ".+"
    pattern = rf"{re.escape(str(tmp_path))}/node.toml:{line}: {re.escape(name)}[^ ]* is {shown}; it must be .+"
    assert re.fullmatch(pattern, mistake)


@pytest.mark.parametrize("name", KEYS)
def test_a_wrong_variable(name):
    """So it is in the environment, which is named by its variable."""
    key = KEYS[name]
    if type(key.kind) in (Text, FilePath) or isinstance(key.kind, Secret):
        text = ""
    elif isinstance(key.kind, Listing):
        text = ","
    else:
        text = "?"
    environment = {KEYS[REQUIRED].variable: "a", key.variable: text}
    with pytest.raises(ConfigurationMistakes) as caught:
        NodeConfig.load(environment=environment)
    [mistake] = str(caught.value).splitlines()
    assert re.fullmatch(rf"\${key.variable}: {re.escape(name)}[^ ]* is .+; it must be .+", mistake)


@pytest.mark.slow
@pytest.mark.parametrize("name", KEYS)
def test_an_unknown_neighbour(name, tmp_path):
    """A key that is mistyped is an error which names the one that was meant."""
    [mistake, *_] = [line for line in mistakes_of(tmp_path, text_of(f"{name}x", "1")) if "is not known" in line]
    assert mistake.endswith(f": {name}x is not known; the nearest is {name}")


@pytest.mark.slow
@pytest.mark.parametrize("name", KEYS)
def test_an_unknown_variable(name):
    """So is a variable."""
    key = KEYS[name]
    with pytest.raises(ConfigurationMistakes) as caught:
        NodeConfig.load(environment={KEYS[REQUIRED].variable: "a", f"{key.variable}X": "1"})
    assert str(caught.value) == f"${key.variable}X: {key.variable}X is not known; the nearest is {key.variable}"


@pytest.mark.parametrize("name", KEYS)
def test_a_default_is_allowed(name):
    """What holds without a word may be said, and means the same."""
    key = KEYS[name]
    if key.default is not None:
        assert key.kind.read(key.default) == key.default


def test_every_section_is_a_table(tmp_path):
    """A section that is a value says what it must be."""
    for section in SECTIONS:
        lines = mistakes_of(tmp_path, f"{section} = 5\n" + ("" if section == "node" else "[node]\nname = 'a'\n"))
        assert lines[-1] == f"{tmp_path}/node.toml:1: {section} is 5; it must be a table, [{section}]"


def test_the_variables_of_kubernetes_are_not_ours():
    """Those of a service that is called orbit-net are left alone, and no key has a variable of that form."""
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


def test_peers_are_a_section_of_names(tmp_path):
    """A wrong address has the line of its name."""
    text = "[node]\nname = 'a'\n\n[peers]\na = 'h:1'\nb = 'h'\n"
    assert mistakes_of(tmp_path, text) == [f"{tmp_path}/node.toml:6: {PEERS}.b is 'h'; it must be host:port"]
