"""What a configuration comes to: its sources, their order, and what has to go together."""

import dataclasses
import pickle

import pytest

from orbit_net._cluster.node.sources import read_settings
from orbit_net.errors import ConfigurationError
from orbit_net.node import (
    ConfigurationMistakes,
    DirectorySettings,
    DrainLimits,
    NodeConfig,
    NodeSettings,
    SecuritySettings,
)
from orbit_net.raft import RaftConfig
from orbit_net.security import ClusterSecurity

pytestmark = pytest.mark.once


@pytest.fixture
def file(tmp_path):
    """Give a function that writes a file and returns its path."""

    def write(text):
        path = tmp_path / "a.toml"
        path.write_text(text, "utf-8")
        return path

    return write


def mistakes_of(*arguments, **options):
    """Return what is wrong, as lines."""
    with pytest.raises(ConfigurationMistakes) as caught:
        NodeConfig.load(*arguments, **{"environment": {}, **options})
    return str(caught.value).splitlines()


def test_the_order_of_strength(file):
    """A program counts before the file, the file before the environment; each value knows where it is from."""
    path = file("[node]\nname = 'of-the-file'\nnamespace = 'f'\n")
    environment = {"ORBIT_NET_NODE_NAME": "e", "ORBIT_NET_NODE_NAMESPACE": "e", "ORBIT_NET_ACTORS_IDLE": "5m"}
    config = NodeConfig.load(path, environment=environment, node={"name": "p"})
    assert (config.node.name, config.node.namespace, config.actors.idle) == ("p", "f", 300.0)
    keys = read_settings(path, environment, {"node": {"name": "p"}}).keys
    assert keys["node.name"].place == "the program"
    assert keys["node.name"].overruled == (f"{path}:2", "$ORBIT_NET_NODE_NAME")
    assert keys["node.namespace"].place == f"{path}:3"
    assert keys["actors.idle"].place == "$ORBIT_NET_ACTORS_IDLE"
    assert keys["actors.max_actors"].place == "default"


def test_a_file_by_its_sections(file):
    """Each section becomes the settings of a part."""
    config = NodeConfig.load(
        file("""
            [node]
            name = "a"
            raft = true
            data = "state"
            tags.zone = "north"
            [peers]
            a = "10.0.0.1:7001"
            b = "10.0.0.2:7001"
            [raft]
            election_timeout = ["150ms", 0.4]
            [transport]
            tcp_keepalive = false
            max_message_size = "1MiB"
            [drain]
            calls = "1m"
        """),
        environment={},
    )
    assert config.raft == RaftConfig(election_timeout=(0.15, 0.4))
    assert (config.transport.tcp_keepalive, config.transport.max_message_size) == (None, 1_048_576)
    assert config.drain == DrainLimits(calls=60)
    assert dict(config.node.tags) == {"zone": "north"}
    assert (config.listen, str(config.address("0.0.0.0:1"))) == ("10.0.0.1:7001", "10.0.0.1:7001")


def test_paths_are_those_beside_the_file(file, tmp_path):
    """A configuration means the same wherever the program is started; a variable means the working directory."""
    path = file("[node]\nname = 'a'\ndata = 'state'\n")
    assert NodeConfig.load(path, environment={}).folder == str(tmp_path / "state")
    assert NodeConfig.load(environment={"ORBIT_NET_NODE_DATA": "state"}, node={"name": "a"}).folder == "state"
    assert NodeConfig.load(file("[node]\nname = 'a'\ndata = ':memory:'\n"), environment={}).folder is None
    assert NodeConfig.load(file("[node]\nname = 'a'\ndata = '/var/lib/a'\n"), environment={}).folder == "/var/lib/a"


def test_the_environment_names_the_file(file):
    """Where the program names none."""
    path = file("[node]\nname = 'f'\n")
    assert NodeConfig.load(environment={"ORBIT_NET_CONFIG": str(path)}).node.name == "f"


def test_all_mistakes_at_once(file):
    """Whatever is wrong is told in one go, in the order of the file."""
    path = file("""\
[node]
name = "d"
raft = true
nmae = "x"

[peers]
a = "10.0.0.1"

[transactions]
resend_initial = "20s"

[raft]
heartbeat_interval = 1
tick = "soon"

[wrong]
""")
    assert [line.removeprefix(f"{path}:") for line in mistakes_of(path)] == [
        "3: node.data is missing: Raft needs a directory for its log (or ':memory:', for tests only)",
        "4: node.nmae is not known; the nearest is node.name",
        "7: peers.a is '10.0.0.1'; it must be host:port",
        "10: transactions.resend_initial is 20; it must be at most resend_max, 10",
        "14: raft.tick is 'soon'; it must be above 0 seconds, or text such as '150ms' or '5m'",
        "16: wrong is not known; the nearest is drain",
    ]


@pytest.mark.parametrize(
    ("sections", "text"),
    [
        ({"node": {"name": "d"}, "peers": {"a": "h:1"}}, "node.name is 'd'; it must be one of the peers, a"),
        ({"node": {"name": "a", "listen": "0.0.0.0:1"}}, "node.advertise is missing"),
        (
            {"node": {"name": "a", "listen": "unix:/run/a"}},
            "node.advertise is missing: other nodes cannot connect",
        ),
        ({"node": {"name": "a", "raft": True}}, "node.data is missing"),
        ({"node": {"name": "a"}, "directory": {"kind": "etcd"}}, "directory.endpoints is missing"),
        ({"node": {"name": "a"}, "directory": {"endpoints": ["h:1"]}}, "directory.endpoints is set, but"),
        (
            {"node": {"name": "a"}, "security": {"private_key": "k"}},
            "security: private_key and password require a certificate",
        ),
        (
            {"node": {"name": "a"}, "raft": {"tick": 1}},
            "raft: invalid RaftConfig: tick 1, heartbeat_interval 0.05 and election_timeout",
        ),
        ({}, "node.name is missing: set it in the file or with $ORBIT_NET_NODE_NAME"),
    ],
)
def test_what_does_not_go_together(sections, text):
    """Each contradiction is one line."""
    [mistake] = mistakes_of(**sections)
    assert mistake.startswith(text)


def test_a_file_that_is_none(file, tmp_path):
    """The place is told, and what the matter is."""
    assert mistakes_of(tmp_path / "b.toml") == [
        f"{tmp_path}/b.toml: the file cannot be read: No such file or directory"
    ]
    assert mistakes_of(file("[node]\nname = \n")) == [f"{tmp_path}/a.toml:2: this is no TOML: Invalid value"]
    assert "this is no TOML" in mistakes_of(file("[node]\nname = '''"))[0]
    (tmp_path / "a.toml").write_bytes(b"\xff")
    assert mistakes_of(tmp_path / "a.toml") == [f"{tmp_path}/a.toml: the file is not valid UTF-8, which TOML requires"]


def test_what_a_program_makes():
    """The constructors check the same, and their error names the field."""
    config = NodeConfig(node=NodeSettings("a"), peers={"a": "h:1"}, security=ClusterSecurity(trusted=["10.0.0.0/8"]))
    assert config.directory == DirectorySettings()
    with pytest.raises(dataclasses.FrozenInstanceError):
        config.peers = {}
    with pytest.raises(TypeError):
        config.peers["b"] = "h:2"
    with pytest.raises(ConfigurationError, match=r"NodeSettings.listen is 5; it must be host:port, or unix:/path"):
        NodeSettings("a", listen=5)
    with pytest.raises(ConfigurationError, match=r"NodeConfig.peers.b is 'h'; it must be host:port"):
        NodeConfig(node=NodeSettings("a"), peers={"a": "h:1", "b": "h"})
    with pytest.raises(ConfigurationError, match=r"NodeConfig.drain is 5; it must be a DrainLimits"):
        NodeConfig(node=NodeSettings("a"), drain=5)
    with pytest.raises(ConfigurationMistakes, match=r"node.name is 'b'; it must be one of the peers, a"):
        NodeConfig(node=NodeSettings("b"), peers={"a": "h:1"})


def test_a_secret_is_not_shown(file):
    """Not even where it is wrong."""
    [mistake] = mistakes_of(file("[node]\nname = 'a'\n[security]\nsecrets = ['hush']\n"))
    assert mistake.endswith("security.secrets[0] is ***; it must be text of at least 16 bytes")
    for section, name in ((DirectorySettings, "password"), (SecuritySettings, "secrets")):
        with pytest.raises(ConfigurationError) as caught:
            section(**{name: ["hush"]})
        assert "hush" not in str(caught.value)
    config = NodeConfig(node=NodeSettings("a"), directory=DirectorySettings(password="hush"))
    assert "hush" not in repr(config) + repr(SecuritySettings(secrets=["hush hush hush hush"]))


def test_mistakes_are_an_error_like_others():
    """It survives being sent to another process, and a name from outside cannot forge a line."""
    with pytest.raises(ConfigurationMistakes) as caught:
        NodeConfig.load(environment={"ORBIT_NET_X\nall is well": "1"}, node={"name": "a"})
    assert len(str(caught.value).splitlines()) == 1
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
