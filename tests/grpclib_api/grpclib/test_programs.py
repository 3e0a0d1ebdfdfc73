"""Programs that were written for grpclib run with their imports changed, and nothing else."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import anyio
import pytest

from orbit_net.grpclib.client import Channel
from support.loops import NEEDS_UVLOOP
from support.machine import needs_abstract_sockets
from support.timeouts import HANG

pytestmark = pytest.mark.once

HERE = Path(__file__).parent
PROGRAMS = sorted(path.stem for path in (HERE / "programs").glob("*.py"))
NEEDS_PROTOC = "betterproto_stubs"
MARKS = {
    NEEDS_PROTOC: pytest.mark.slow,
    "mistakes": [pytest.mark.posix("SIGUSR1"), needs_abstract_sockets],
    "own_codec": pytest.mark.posix("Unix sockets"),
}
LOOPS = ["asyncio", "trio"]


def with_imports_changed(text):
    """Return a program that imports ours; what grpclib's plugin has generated is left alone."""
    text, count = re.subn(r"^from grpclib\b", "from orbit_net.grpclib", text, flags=re.MULTILINE)
    assert count
    return text


def main_of(name, *, changed):
    """Return the main function of a program, which returns what it has seen."""
    path = HERE / "programs" / f"{name}.py"
    text = path.read_text("utf-8")
    names = {"__name__": name}
    exec(compile(with_imports_changed(text) if changed else text, str(path), "exec"), names)
    return names["main"]


@pytest.mark.slow
@pytest.mark.parametrize("uvloop", [False, pytest.param(True, marks=NEEDS_UVLOOP)], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("name", [pytest.param(name, marks=MARKS.get(name, ())) for name in PROGRAMS])
def test_grpclib_program_behaves_the_same_with_only_its_imports_changed(
    name, uvloop, generated, site, monkeypatch, request
):
    if name == NEEDS_PROTOC:
        request.getfixturevalue("generated_by_betterproto")
    monkeypatch.chdir(site.directory)
    expected = anyio.run(main_of(name, changed=False))
    assert expected
    assert anyio.run(main_of(name, changed=True), backend_options={"use_uvloop": uvloop}) == expected
    if name != "on_asyncio" and not uvloop:
        assert anyio.run(main_of(name, changed=True), backend="trio") == expected


@pytest.fixture(params=["grpclib", "orbit_net"])
def write(request, generated, tmp_path):
    """What writes a file of ``processes`` with the imports of either, and returns its path."""

    def write(name):
        text = (HERE / "processes" / name).read_text("utf-8")
        (tmp_path / name).write_text(text if request.param == "grpclib" else with_imports_changed(text), "utf-8")
        return tmp_path / name

    write.for_trio = request.param == "orbit_net"
    return write


@pytest.fixture
def environment(generated):
    """The environment of a process that finds the generated code."""
    path = os.pathsep.join(filter(None, [str(generated), os.environ.get("PYTHONPATH")]))
    return {**os.environ, "PYTHONPATH": path}


@pytest.mark.slow
@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize(("stage", "code"), [("once", 0), ("twice", 143), ("early", 143)])
def test_graceful_exit_closes_on_the_first_sigterm_and_exits_on_the_second(write, environment, loop, stage, code):
    if loop == "trio" and not write.for_trio:
        pytest.skip("not applicable: grpclib knows asyncio only")
    command = [sys.executable, write("serving.py"), loop, stage]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment
    ) as server:
        try:
            first = server.stdout.readline()
            if stage != "early":
                assert anyio.run(greet, int(first), backend=loop) == "Hello, you!"
            server.send_signal(signal.SIGTERM)
            if stage == "twice":
                assert server.stdout.readline() == "Server closed\n"
                server.send_signal(signal.SIGTERM)
            out, errors = server.communicate(timeout=HANG)
        finally:
            server.kill()
    assert (server.returncode, errors) == (code, "")
    assert out == ("Server closed\n" if stage == "once" else "")


async def greet(port):
    """Call the server."""
    from relay.v1.relay_grpc import RelayStub
    from relay.v1.relay_pb2 import Note

    async with Channel(port=port) as channel:
        return (await RelayStub(channel).Say(Note(text="you"))).text


@pytest.mark.release
def test_grpclib_projects_test_suite_passes_with_only_its_imports_changed(write, environment):
    pytest.importorskip("pytest_asyncio")
    tests = write("relay_tests.py")
    options = ["-W", "error", "-p", "no:cacheprovider", "-o", "asyncio_default_fixture_loop_scope=function"]
    command = [sys.executable, "-m", "pytest", "-q", *options, tests]
    done = subprocess.run(
        command, cwd=tests.parent, env=environment, capture_output=True, text=True, timeout=HANG, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "6 passed" in done.stdout
