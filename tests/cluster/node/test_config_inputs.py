"""Configuration as people type it and as editors save it."""

import pytest

from orbit_net._cluster.node.keys import KEYS
from orbit_net._cluster.node.sources import read_settings
from orbit_net.client import ServiceConfig
from orbit_net.node import ConfigurationMistakes, NodeConfig
from orbit_net.security import ClusterSecret

pytestmark = pytest.mark.once

NODE = "[node]\nname = 'a'\n"
SECRET = "sixteen bytes or more"


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Load a file with variables, in an empty working folder and with an empty home."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))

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
def test_usual_spellings_are_accepted_in_variables_and_files(key, text, value, tmp_path):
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
        pytest.param(f"{NODE}[node.tags{'.a' * 1_100}]", {}, "node.tags.a is", marks=pytest.mark.slow),
        (f'{NODE}data = "~a\\u0000"', {}, "it must be the path of a folder"),
        (f"{NODE}raft =\xa0true", {}, "the line contains a no-break space"),
        (f"{NODE}{'x' * 5_000} = 1", {}, "is not known"),
    ],
    ids=lambda value: value[-24:] if isinstance(value, str) else None,
)
def test_bad_input_gives_one_short_line(text, variables, error, load):
    with pytest.raises(ConfigurationMistakes, match=error) as caught:
        load(text, **variables)
    [mistake] = caught.value.mistakes
    assert len(mistake.text) < 250


def test_many_unknown_keys_give_the_first_errors_and_a_count(load):
    with pytest.raises(ConfigurationMistakes) as caught:
        load(NODE + "".join(f"k{number} = 1\n" for number in range(1_500)))
    texts = [mistake.text for mistake in caught.value.mistakes]
    assert (len(texts), texts[-1]) == (21, "and 1,480 more unknown keys")
    assert texts[0].startswith("node.k0 is not known")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_with_a_byte_order_mark_is_read(encoding, load):
    assert load("[node]\r\nname = 'ä'\r\n", encoding).node.name == "ä"


def test_a_service_config_with_a_byte_order_mark_is_read():
    text = '{"loadBalancingConfig": [{"round_robin": {}}]}'
    assert ServiceConfig.from_json(f"\ufeff{text}") == ServiceConfig.from_json(text) != ServiceConfig()


def test_a_tilde_is_the_home_folder(load, tmp_path):
    assert load(f"{NODE}data = '~/x'").folder == load(NODE_DATA="~/x").folder == str(tmp_path / "home/x")


@pytest.mark.parametrize(
    ("literal", "text", "variables"),
    [("~/x", f"{NODE}data = '~/x'", {}), ("~/x", NODE, {"NODE_DATA": "~/x"}), ("x\r", NODE, {"NODE_DATA": "x\r"})],
)
def test_a_data_folder_that_an_earlier_release_created_stays_in_use(literal, text, variables, load, tmp_path, caplog):
    (tmp_path / literal).mkdir(parents=True)
    assert (tmp_path / literal).samefile(load(text, **variables).folder)
    assert "exists as written" in caplog.text


@pytest.mark.parametrize("ending", ["\n", "\r\n"])
def test_a_secret_with_a_line_ending_is_the_same_in_a_variable_and_in_a_program(ending, load):
    of_variable, of_program = load(SECURITY_SECRETS=SECRET + ending).security.secret, ClusterSecret(SECRET + ending)
    nonces = b"asked", b"own", "a"
    for client, server in ((of_variable, of_program), (of_program, of_variable)):
        assert client.confirms(server.answer(client.prove(*nonces), *nonces), *nonces)
    # Each still proves with the bytes that earlier releases used.
    assert of_program.prove(*nonces) != of_variable.prove(*nonces) == ClusterSecret(SECRET).prove(*nonces)
    assert of_program.answer(ClusterSecret(f"{SECRET}!").prove(*nonces), *nonces) is None
