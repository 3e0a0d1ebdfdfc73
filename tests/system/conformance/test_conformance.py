"""The protobuf conformance testee, the lookup of its runner, and the list of known failures."""

from __future__ import annotations

import io
import struct
from enum import IntEnum
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from conformance import command, runner, testee

from orbit_net.proto.orbit.shared import NodeIdProto

LENGTH = struct.Struct("<I")


class _Format(IntEnum):
    PROTOBUF = 1
    JSON = 2
    TEXT_FORMAT = 4


def _ask(*, binary=None, json=None, kind="node", output=_Format.PROTOBUF, category=0) -> dict[str, Any]:
    request = SimpleNamespace(
        message_type=kind,
        protobuf_payload=binary,
        json_payload=json,
        requested_output_format=output,
        test_category=category,
    )
    conformance = SimpleNamespace(
        ConformanceRequest=SimpleNamespace(parse=lambda data: request),
        ConformanceResponse=dict,
        WireFormat=_Format,
        TestCategory=SimpleNamespace(JSON_IGNORE_UNKNOWN_PARSING_TEST=3),
    )
    return testee.answer(conformance, {"type.googleapis.com/node": NodeIdProto}, b"")


def test_conformance_testee_returns_valid_input_in_the_requested_format() -> None:
    data, text = bytes(NodeIdProto(key="one")), '{"key": "one"}'
    assert _ask(binary=data) == _ask(json=text) == {"protobuf_payload": data}
    assert _ask(binary=data, output=_Format.JSON) == {"json_payload": text}


def test_conformance_testee_reports_invalid_input_as_a_parse_error() -> None:
    assert "the length is 5 bytes" in _ask(binary=b"\x0a\x05one")["parse_error"]
    assert "unknown field" in _ask(json='{"other": 1}')["parse_error"]
    assert _ask(json='{"other": 1}', category=3) == {"protobuf_payload": b""}


def test_conformance_testee_skips_the_text_format() -> None:
    assert list(_ask()) == list(_ask(binary=b"", output=_Format.TEXT_FORMAT)) == ["skipped"]


def test_conformance_testee_declares_an_empty_failure_set() -> None:
    assert _ask(kind="conformance.FailureSet") == {"protobuf_payload": b""}


def test_conformance_testee_writes_length_prefixed_responses_until_eof() -> None:
    answers = io.BytesIO()
    requests = io.BytesIO(LENGTH.pack(3) + b"one" + LENGTH.pack(3) + b"two")
    testee.serve(lambda data: bytes(NodeIdProto(key=data.decode())), requests, answers)
    assert answers.getvalue() == b"".join(LENGTH.pack(5) + b"\x0a\x03" + key for key in (b"one", b"two"))


@pytest.mark.slow
def test_environment_variable_selects_the_conformance_runner(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    program = tmp_path / "bin" / "runner"
    program.parent.mkdir()
    program.write_text("#!/bin/sh\nexit 0\n")
    program.chmod(0o755)
    monkeypatch.setenv("PROTOBUF_CONFORMANCE_RUNNER", str(program))
    found = runner.find(tmp_path / "unused")
    assert found == runner.Runner((str(program),), tmp_path / "include")


def test_conformance_run_without_npm_fails_only_in_ci(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture
) -> None:
    monkeypatch.delenv("PROTOBUF_CONFORMANCE_RUNNER", raising=False)
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.setattr(runner.shutil, "which", lambda name: None)
    monkeypatch.setattr(command, "_FOLDER", tmp_path)
    assert command.main([]) == 0
    [line] = capsys.readouterr().out.splitlines()
    assert "npm not found" in line
    assert "PROTOBUF_CONFORMANCE_RUNNER" in line
    monkeypatch.setenv("CI", "1")
    assert command.main([]) == 1


def test_list_of_known_conformance_failures_is_empty(tmp_path: Path) -> None:
    text = command._FAILURES.read_text()
    assert text.startswith("#")
    assert command._known_failures(tmp_path).read_text().split() == []
