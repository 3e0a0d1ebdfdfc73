"""``orbit-net bench`` against a server of grpclib or grpcio, with reflection."""

import json
import re

import pytest

from orbit_net.cli import main
from support.terminal import Terminal

LIBRARY = "library.v1.Library"


@pytest.fixture
def bench(foreign, capsys):
    """Run ``bench``, and give the exit status and what was printed."""

    def run(method, *options, target=foreign):
        status = main(["bench", "--plaintext", target, f"{LIBRARY}/{method}", *options])
        printed = capsys.readouterr()
        assert "Traceback" not in printed.err
        return status, printed.out, printed.err

    return run


@pytest.mark.slow
@pytest.mark.parametrize("method", ["GetBook", "ListBooks", "AddBooks", "Talk"])
def test_all_four_kinds(bench, method):
    """Each call is answered, whatever is a stream."""
    data = {"GetBook": '{"title": "T"}', "ListBooks": '{"number": 3}', "AddBooks": "{} {}", "Talk": '{"text": "a"}'}
    status, out, err = bench(method, "-c", "4", "-n", "20", "-d", data[method], "--connections", "2", "--json")
    assert (status, err) == (0, "")
    found = json.loads(out)
    assert found["statusCodeDistribution"] == {"OK": 20}
    assert found["options"]["call"] == f"/{LIBRARY}/{method}"
    assert found["latencyDistribution"][2]["latency"] > 0


def test_the_summary(bench):
    """Messages are sent in turn, and what fails is told by status and text."""
    status, out, _ = bench("GetBook", "-c", "2", "-n", "10", "-d", '{"title": "T"} {"title": "missing"}')
    assert status == 0
    assert re.search(r"^  OK +5$", out, re.MULTILINE)
    assert re.search(r"^  5  NOT_FOUND: no book 'missing'$", out, re.MULTILINE)
    assert "10 calls in" in out
    assert "\x1b" not in out


@pytest.mark.slow
def test_an_open_loop(bench):
    """With --rps and --duration the calls are as many as are due."""
    _, out, _ = bench("GetBook", "-z", "0.5", "--rps", "40", "-O", "json")
    found = json.loads(out)
    assert found["count"] + found["neverMade"] == 20
    assert found["options"]["rps"] == 40


def test_reports_are_written(bench, tmp_path):
    """Their ending says what they are, and the summary is printed all the same."""
    for ending, beginning in [("html", "<!doctype html>"), ("json", "{"), ("txt", "localhost:")]:
        status, out, _ = bench("GetBook", "-n", "3", "-o", str(tmp_path / f"report.{ending}"))
        assert (status, out.splitlines()[1][:8]) == (0, "3 calls ")
        assert (tmp_path / f"report.{ending}").read_text().startswith(beginning)


def test_mistakes_are_lines(bench, tmp_path):
    """What cannot be done is said before any load, and in one line."""
    for method, options, expected in [
        ("GetBook", ["-c", "0"], "LoadSettings.concurrency is 0"),
        ("GetBook", ["--connections", "60"], "--connections is 60"),
        ("GetBook", ["-d", "{"], "JSON"),
        ("GetBok", [], "GetBook"),
        ("GetBook", ["-n", "1", "-o", str(tmp_path / "no" / "x.html")], "cannot be written"),
    ]:
        status, _, err = bench(method, *options)
        assert status != 0
        assert expected in err
        assert len(err.splitlines()) == 1
    assert bench("GetBook", target="localhost:1")[0] == 1


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_ctrl_c_ends_it_with_the_report(foreign):
    """The progress is shown until then, and is gone afterwards."""
    with Terminal("bench", "--plaintext", foreign, f"{LIBRARY}/GetBook", "-z", "3600", "-c", "2") as terminal:
        await terminal.reads(r"[1-9]\d* calls, .* a second")
        terminal.press("\x03")
        assert await terminal.ended() == 0
        await terminal.reads("The run was interrupted")
        assert "calls/s" in terminal.written
        assert "Traceback" not in terminal.written
        assert terminal.settings_now() == terminal.settings
