"""``orbit-net codec show``."""

import pytest

from orbit_net.cli import main


def test_codec_show_prints_compilable_source_with_field_names(capsys):
    assert main(["codec", "show", "orbit_net.proto.orbit.shared:NodeIdProto"]) == 0
    text = capsys.readouterr().out
    compile(text, "shown", "exec")
    assert text.startswith("# orbit_net.proto.orbit.shared.NodeIdProto\n")
    assert "value = message.namespace\n" in text
    assert "def decode(" in text


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("nowhere.at.all:Message", "cannot be imported"),
        ("orbit_net.proto.orbit.shared:Nothing", "has no attribute 'Nothing'"),
        ("orbit_net.errors:OrbitError", "not a message class"),
        ("", "cannot be imported"),
    ],
)
def test_codec_show_fails_with_a_reason_for_an_invalid_class_name(name, reason, capsys):
    assert main(["codec", "show", name]) == 1
    assert reason in capsys.readouterr().err
