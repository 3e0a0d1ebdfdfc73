"""NodeConfig: precedence of sources, accepted spellings, consistency checks and error locations."""

import dataclasses
import os
import pickle
import re
import tomllib
from pathlib import Path

import pytest

from orbit_net._orbit_node.node.configuration.keys import KEYS
from orbit_net._orbit_node.node.configuration.sources import lines_of, read_settings
from orbit_net.client import ServiceConfig
from orbit_net.errors import ConfigurationError
from orbit_net.node import (
    ConfigValidationError,
    DirectorySettings,
    DrainLimits,
    NodeConfig,
    NodeSettings,
    SecuritySettings,
)
from orbit_net.raft import RaftConfig
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.platforms import WINDOWS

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
    with pytest.raises(ConfigValidationError) as caught:
        NodeConfig.load(*arguments, **{"environment": {}, **options})
    return str(caught.value).splitlines()


def test_arguments_override_the_config_file_which_overrides_the_environment(file):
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


def test_config_file_sections_are_parsed_into_their_settings_objects(file):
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


def test_relative_paths_in_a_config_file_resolve_against_its_folder(file, tmp_path):
    path = file("[node]\nname = 'a'\ndata = 'state'\n")
    assert NodeConfig.load(path, environment={}).folder == str(tmp_path / "state")
    from_variable = NodeConfig.load(environment={"ORBIT_NET_NODE_DATA": "state"}, node={"name": "a"})
    assert from_variable.folder == str(Path("state").absolute())
    assert NodeConfig.load(file("[node]\nname = 'a'\ndata = ':memory:'\n"), environment={}).folder is None
    absolute = os.path.abspath("/var/lib/a")
    assert NodeConfig.load(file(f"[node]\nname = 'a'\ndata = '{absolute}'\n"), environment={}).folder == absolute


def test_orbit_net_config_variable_selects_the_config_file(file):
    path = file("[node]\nname = 'f'\n")
    assert NodeConfig.load(environment={"ORBIT_NET_CONFIG": str(path)}).node.name == "f"


def test_all_config_errors_are_reported_together_in_file_order(file):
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
    expected = [
        "3: node.data is missing",
        "4: node.nmae .* node.name",
        "7: peers.a is '10.0.0.1'",
        "10: transactions.resend_initial is 20.* resend_max",
        "14: raft.tick is 'soon'",
        "16: wrong is not known",
    ]
    for pattern, line in zip(expected, mistakes_of(path), strict=True):
        assert re.match(pattern, line.removeprefix(f"{path}:"))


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
def test_inconsistent_config_settings_give_exactly_one_error(sections, text):
    [mistake] = mistakes_of(**sections)
    assert mistake.startswith(text)


def test_missing_or_unparsable_config_file_is_reported_with_its_path(file, tmp_path):
    [missing] = mistakes_of(tmp_path / "b.toml")
    assert re.search(r"[/\\]b\.toml: .*No such file", missing)
    [invalid] = mistakes_of(file("[node]\nname = \n"))
    assert re.search(r"[/\\]a\.toml:2: .*Invalid value", invalid)
    assert "TOML" in mistakes_of(file("[node]\nname = '''"))[0]
    (tmp_path / "a.toml").write_bytes(b"\xff")
    [binary] = mistakes_of(tmp_path / "a.toml")
    assert re.search(r"[/\\]a\.toml: .*UTF-8", binary)


def test_config_built_in_code_is_validated_and_immutable():
    config = NodeConfig(node=NodeSettings("a"), peers={"a": "h:1"}, security=ClusterSecurity(trusted=["10.0.0.0/8"]))
    assert config.directory == DirectorySettings()
    with pytest.raises(dataclasses.FrozenInstanceError):
        config.peers = {}
    with pytest.raises(TypeError):
        config.peers["b"] = "h:2"
    with pytest.raises(ConfigurationError, match=r"NodeSettings.listen is 5"):
        NodeSettings("a", listen=5)
    with pytest.raises(ConfigurationError, match=r"NodeConfig.peers.b is 'h'"):
        NodeConfig(node=NodeSettings("a"), peers={"a": "h:1", "b": "h"})
    with pytest.raises(ConfigurationError, match=r"NodeConfig.drain is 5"):
        NodeConfig(node=NodeSettings("a"), drain=5)
    with pytest.raises(ConfigValidationError, match=r"node.name is 'b'.*peers"):
        NodeConfig(node=NodeSettings("b"), peers={"a": "h:1"})


def test_config_errors_and_reprs_hide_secrets(file):
    [mistake] = mistakes_of(file("[node]\nname = 'a'\n[security]\nsecrets = ['hush']\n"))
    assert mistake.endswith("security.secrets[0] is ***; it must be text of at least 16 bytes")
    for section, name in ((DirectorySettings, "password"), (SecuritySettings, "secrets")):
        with pytest.raises(ConfigurationError) as caught:
            section(**{name: ["hush"]})
        assert "hush" not in str(caught.value)
    config = NodeConfig(node=NodeSettings("a"), directory=DirectorySettings(password="hush"))
    assert "hush" not in repr(config) + repr(SecuritySettings(secrets=["hush hush hush hush"]))


def test_config_error_is_picklable_and_escapes_newlines():
    with pytest.raises(ConfigValidationError) as caught:
        NodeConfig.load(environment={"ORBIT_NET_X\nall is well": "1"}, node={"name": "a"})
    assert len(str(caught.value).splitlines()) == 1
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)


NODE = "[node]\nname = 'a'\n"
SECRET = "sixteen bytes or more"


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Load a file with variables, in an empty working folder and with an empty home."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("USERPROFILE" if WINDOWS else "HOME", str(tmp_path / "home"))

    def run(text=NODE, encoding="utf-8", **variables):
        (tmp_path / "a.toml").write_bytes(text.encode(encoding))
        return NodeConfig.load(tmp_path / "a.toml", environment={f"ORBIT_NET_{n}": v for n, v in variables.items()})

    return run


@pytest.mark.parametrize(
    ("key", "text", "value"),
    [
        ("telemetry.log_level", "INFO", "info"),
        ("telemetry.log_level", "WARN", "warning"),
        *(("node.raft", text, True) for text in ("1", "yes", "On", "TRUE")),
        *(("node.raft", text, False) for text in ("0", "no", "off")),
        ("transport.max_message_size", "4MB", 4_000_000),
        ("transport.max_message_size", "1.1 mb", 1_100_000),
        ("transport.max_message_size", "4Mi", 4_194_304),
        ("actors.idle", "1m30s", 90.0),
        ("actors.idle", "1h 0.5s", 3_600.5),
        ("actors.idle", "1.5", 1.5),
        ("actors.max_actors", "7", 7),
        ("directory.lease", "10s", 10),
        ("node.listen", "127.0.0.1:1", "127.0.0.1:1"),
        ("node.data", "state", "state"),
        ("node.name", "a", "a"),
    ],
)
def test_common_spellings_of_config_values_are_accepted_in_environment_and_files(key, text, value, tmp_path):
    for ending in ("", "\r", "\n"):
        assert read_settings(None, {KEYS[key].variable: text + ending}, {}).keys[key].value == value
    (tmp_path / "a.toml").write_text(f"{key} = '{text}'")
    expected = str(tmp_path / value) if key == "node.data" else value
    assert read_settings(tmp_path / "a.toml", {}, {}).keys[key].value == expected


@pytest.mark.parametrize(
    ("text", "variables", "error"),
    [
        (NODE, {"SECURITY_SECRETS": ""}, "security.secrets is set but empty"),
        (NODE, {"SECURITY_SECRETS": " \r"}, "security.secrets is set but empty"),
        (NODE, {"SECURITY_TRUSTED": ""}, "would turn security off"),
        (NODE, {"PEERS": "a=h:1, a=h:2"}, "peers has the name 'a' more than once"),
        (NODE, {"RAFT_MAX_SNAPSHOT": "4m"}, "it must be bytes"),
        (NODE, {"RAFT_MAX_SNAPSHOT": "9" * 5_000}, "it must be bytes"),
        (NODE, {"RAFT_MAX_SNAPSHOT": "9" * 5_000 + "MiB"}, "it must be bytes"),
        (NODE, {"ACTORS_IDLE": "1m30"}, "it must be above 0 seconds"),
        (f"{NODE}[raft]\nmax_snapshot = {'9' * 5_000}", {}, "a number has too many digits"),
        (f"{NODE}[raft]\nmax_snapshot = 0x{'f' * 5_000}", {}, "it must be at most"),
        (f"{NODE}[raft]\ntick = {'9' * 400}", {}, "it must be above 0 seconds"),
        (f"{NODE}tags = {'[' * 3_000}{']' * 3_000}", {}, "nested too deeply"),
        # Recent patch releases of tomllib refuse a key with so many parts themselves.
        pytest.param(f"{NODE}[node.tags{'.a' * 1_100}]", {}, "node.tags.a is|too deeply", marks=pytest.mark.slow),
        (f'{NODE}data = "~a\\u0000"', {}, "it must be the path of a folder"),
        (f"{NODE}raft =\xa0true", {}, "the line contains a no-break space"),
        (f"{NODE}{'x' * 5_000} = 1", {}, "is not known"),
    ],
    ids=lambda value: value[-24:] if isinstance(value, str) else None,
)
def test_malformed_config_value_gives_one_short_error(text, variables, error, load):
    with pytest.raises(ConfigValidationError, match=error) as caught:
        load(text, **variables)
    [mistake] = caught.value.mistakes
    assert len(mistake.text) < 250


@pytest.mark.slow
def test_config_with_many_unknown_keys_reports_the_first_20_and_counts_the_rest(load):
    with pytest.raises(ConfigValidationError) as caught:
        load(NODE + "".join(f"k{number} = 1\n" for number in range(1_500)))
    texts = [mistake.text for mistake in caught.value.mistakes]
    assert (len(texts), texts[-1]) == (21, "and 1,480 more unknown keys")
    assert texts[0].startswith("node.k0 is not known")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_config_file_is_read_with_or_without_a_byte_order_mark(encoding, load):
    assert load("[node]\r\nname = 'ä'\r\n", encoding).node.name == "ä"


@pytest.mark.parametrize(("encoding", "name"), [("utf-16", "a"), ("utf-16-le", "a"), ("cp1252", "ä")])
def test_config_file_in_another_encoding_is_refused_with_its_name_and_the_remedy(encoding, name, load):
    with pytest.raises(ConfigurationError, match=r"\.toml.*save it as UTF-8"):
        load(f"[node]\nname = '{name}'\n", encoding)


def test_a_service_config_with_a_byte_order_mark_is_read():
    text = '{"loadBalancingConfig": [{"round_robin": {}}]}'
    assert ServiceConfig.from_json(f"\ufeff{text}") == ServiceConfig.from_json(text) != ServiceConfig()


def test_tilde_in_the_data_path_expands_to_the_home_folder(load, tmp_path):
    assert load(f"{NODE}data = '~/x'").folder == load(NODE_DATA="~/x").folder == f"{tmp_path / 'home'}/x"


@pytest.mark.parametrize(
    ("literal", "text", "variables"),
    [
        ("~/x", f"{NODE}data = '~/x'", {}),
        ("~/x", NODE, {"NODE_DATA": "~/x"}),
        pytest.param("x\r", NODE, {"NODE_DATA": "x\r"}, marks=pytest.mark.posix("CR in a file name")),
    ],
)
def test_data_folder_created_at_an_unexpanded_path_by_an_earlier_release_stays_in_use(
    literal, text, variables, load, tmp_path, caplog
):
    (tmp_path / literal).mkdir(parents=True)
    assert (tmp_path / literal).samefile(load(text, **variables).folder)
    assert "exists as written" in caplog.text


@pytest.mark.parametrize("ending", ["\n", "\r\n"])
def test_secret_with_a_trailing_newline_matches_between_environment_and_code(ending, load):
    of_variable, of_program = load(SECURITY_SECRETS=SECRET + ending).security.secret, ClusterSecret(SECRET + ending)
    nonces = b"asked", b"own", "a"
    for client, server in ((of_variable, of_program), (of_program, of_variable)):
        assert client.confirms(server.answer(client.prove(*nonces), *nonces), *nonces)
    # Each still proves with the bytes that earlier releases used.
    assert of_program.prove(*nonces) != of_variable.prove(*nonces) == ClusterSecret(SECRET).prove(*nonces)
    assert of_program.answer(ClusterSecret(f"{SECRET}!").prove(*nonces), *nonces) is None


TEXT = '''\
# a comment with [brackets]
top = 1

[node] # a comment
name = "a"
tags = { zone = "x", rack = "y" }
long = """
[peers]
name = 3
"""
list = [
  1, # ]
  "]",
]
a.b."c d" = 1

[ peers . inner ]
"odd key" = 'x'
[[many]]
x = 1
[[many]]
x = 2'''


def test_toml_keys_map_to_their_lines_despite_comments_and_multiline_values():
    assert lines_of(TEXT) == {
        ("top",): 2,
        ("node",): 4,
        ("node", "name"): 5,
        ("node", "tags"): 6,
        ("node", "tags", "zone"): 6,
        ("node", "tags", "rack"): 6,
        ("node", "long"): 7,
        ("node", "list"): 11,
        ("node", "a"): 15,
        ("node", "a", "b"): 15,
        ("node", "a", "b", "c d"): 15,
        ("peers", "inner"): 17,
        ("peers", "inner", "odd key"): 18,
        ("many",): 19,
        ("many", "x"): 20,
    }


def test_toml_key_lines_are_correct_with_crlf_line_endings():
    assert lines_of("[a]\r\n\r\nb = 1\r\n") == {("a",): 1, ("a", "b"): 3}


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, (1, 2)),
        ({"raft": {"snapshot_threshold": 5}}, (1, 2)),
        ({"raft": {"election_timeout": [0.15, 0.3]}}, (0.15, 0.3)),
        ({"raft": {"proposal_timeout": "1s"}}, (0.2, 0.4)),
        ({"directory": {"kind": "raft", "lease": 3}}, (0.3, 0.6)),
        ({"peers": {}}, (0.15, 0.3)),
    ],
)
def test_default_election_timeout_outlasts_a_garbage_collection_where_it_fits(given, expected):
    sections = {"node": {"name": "a", "data": "a"}, "peers": {"a": "a:1", "b": "b:1"}} | given
    config = NodeConfig.load(environment={}, **sections)
    assert config.raft.election_timeout == expected
    if "raft" not in given:
        assert NodeConfig(node=config.node, peers=config.peers, directory=config.directory) == config


def test_each_statement_is_parsed_once_whatever_its_strings_and_comments_contain(monkeypatch):
    items = ['"[::1]:1", # ]', '\'\\\', "\\"]",', '"""]\n""]\\"""""",', "'" * 3 + "]\n" + "'" * 5 + ",", "{ a = [] },"]
    text = "[node]\nlist = [\n" + "\n".join(items * 50) + "\n]\n# it's [\n['a]'] # [\nlast = 1"
    parsed, loads = [], tomllib.loads
    monkeypatch.setattr(tomllib, "loads", lambda part: parsed.append(part) or loads(part))
    assert lines_of(text) == {("node",): 1, ("node", "list"): 2, ("a]",): 355, ("a]", "last"): 356}
    assert "".join(parsed) == f"{text}\n"


@pytest.mark.parametrize("quote", ['"', "'"])
def test_quotes_of_a_docker_env_file_are_removed_unless_the_value_is_valid_with_them(quote, caplog):
    given = {"NODE_NAME": "a", "NODE_DATA": "/data", "RAFT_TICK": "20ms", "SERVER_COMPRESSION": "gzip"}
    environment = {f"ORBIT_NET_{name}": f"{quote}{text}{quote}\r" for name, text in given.items()}
    environment |= {"ORBIT_NET_NODE_NAME": "a", "ORBIT_NET_SECURITY_SECRETS": f"{quote}{'s' * 32}{quote}"}
    settings = read_settings(None, environment, {})
    values = [settings.keys[name].value for name in ("node.data", "raft.tick", "server.compression")]
    assert (settings.mistakes, values) == ((), ["/data", 0.02, "gzip"])
    assert list(settings.keys["security.secrets"].value) == [environment["ORBIT_NET_SECURITY_SECRETS"]]
    assert caplog.messages == ["the quotes around the value of $ORBIT_NET_SECURITY_SECRETS are kept as part of it"]


def test_quoted_path_that_already_has_data_stays_in_use(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    os.makedirs("'/data'")
    settings = read_settings(None, {"ORBIT_NET_NODE_DATA": "'/data'"}, {})
    assert settings.keys["node.data"].value == "'/data'"
    assert "exists as written" in caplog.text


@pytest.mark.parametrize("path", ["/data ", "/data\N{NO-BREAK SPACE}", " /data"])
def test_spaces_around_a_variable_are_kept_with_a_warning(path, caplog):
    config = NodeConfig.load(environment={"ORBIT_NET_NODE_NAME": "a\r", "ORBIT_NET_NODE_DATA": path})
    assert config.node.data == str(Path(path).absolute())
    assert caplog.messages == ["the spaces around the value of $ORBIT_NET_NODE_DATA are kept as part of it"]
