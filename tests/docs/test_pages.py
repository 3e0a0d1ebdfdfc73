"""The ``python`` blocks of docs/ run and print the output shown below them, and links and test names exist."""

import os
import re
import subprocess
import sys
from itertools import cycle
from pathlib import Path

import pytest

from support.documented_server import copy_generated, documented_server
from support.etcd_server import free_ports
from support.pytest_run import passed
from support.timeouts import HANG

pytestmark = pytest.mark.once

DOCS = Path(__file__).parents[2] / "docs"
RUN = "anyio.run(main)"
TRIO = 'anyio.run(main, backend="trio")'

PAGES = sorted(page for page in DOCS.rglob("*.md") if page.parent.name != "api")
GUARANTEES = DOCS.parent / "tests" / "GUARANTEES.md"
SCENARIOS = DOCS.parent / "scripts" / "chaos" / "README.md"
PROGRAM = re.compile(r"^```python\n(.*?)^```\n(?:\n```text\n(.*?)^```)?", re.DOTALL | re.MULTILINE)
"""A program, and what it prints where the page says so below it; nothing where it does not."""


RUNNER = re.compile(r"pytest\.mark\.(anyio|asyncio|trio)\b")
"""What a program is marked with whose tests are run, and not itself."""

OPENSSL = re.compile(r"^openssl req .*", re.MULTILINE)
"""The commands that create the certificates of the TLS example."""

LOGGED = {"def authorize(": r".*reset is not allowed\n", "request_vote(": r".*not authenticated as default:b.*\n"}
"""The warnings of programs that contain a key. The others log nothing."""


@pytest.fixture(scope="module")
def greeter_port(tmp_path_factory):
    """The port of the server for programs that start with ``# client.py``."""
    with documented_server(tmp_path_factory.mktemp("server")) as port:
        yield port


def programs():
    """Yield a name, a program, and what it prints."""
    for page in PAGES:
        for number, (program, printed) in enumerate(PROGRAM.findall(page.read_text("utf-8")), 1):
            yield f"{page.parent.name}-{page.stem}-{number}", program, printed


def cases():
    """Yield each program and its output. Async programs alternate between the event loops."""
    runs = cycle([RUN, TRIO])
    for name, program, printed in programs():
        if not RUNNER.search(program):
            yield pytest.param(program.replace(RUN, next(runs)) if RUN in program else program, printed, id=name)


@pytest.mark.slow
@pytest.mark.parametrize(("program", "printed"), list(cases()))
def test_python_block_in_the_docs_prints_its_documented_output(program, printed, tmp_path, request):
    port = request.getfixturevalue("greeter_port") if program.startswith("# client.py") else free_ports(1)[0]
    ports = dict(zip(("50051", "50052", "50053"), (port, *free_ports(2)), strict=True))
    program = re.sub("|".join(ports), lambda found: str(ports[found[0]]), program)
    if "generated.greeter" in program:
        copy_generated(tmp_path)
    if "node.crt" in program:
        for command in OPENSSL.findall((DOCS / "operations" / "security.md").read_text("utf-8")):
            subprocess.run(command, shell=True, cwd=tmp_path, capture_output=True, timeout=HANG, check=True)
    (tmp_path / "program.py").write_text(program, "utf-8")
    env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    command = [sys.executable, "program.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=HANG, check=False, env=env)
    assert done.returncode == 0, done.stderr
    assert re.fullmatch("".join(log for key, log in LOGGED.items() if key in program), done.stderr), done.stderr
    assert done.stdout == printed


@pytest.mark.slow
@pytest.mark.parametrize(
    "program", [pytest.param(program, id=name) for name, program, _ in programs() if RUNNER.search(program)]
)
def test_tests_shown_in_the_docs_pass_under_their_runner(program, tmp_path):
    (runner,) = set(RUNNER.findall(program))
    module = "anyio" if runner == "anyio" else f"pytest_{runner}"
    pytest.importorskip(module)
    (tmp_path / "test_program.py").write_text(program, "utf-8")
    settings = ["asyncio_default_fixture_loop_scope=function"] if runner == "asyncio" else []
    assert passed(tmp_path, [runner, *settings]) >= 1


def test_relative_links_in_the_docs_point_to_existing_files():
    """``make docs`` also checks the anchors."""
    broken = [
        (page.name, target)
        for page in [*DOCS.parent.glob("*.md"), *PAGES, GUARANTEES, SCENARIOS]
        for target in re.findall(r"\]\(([^)#]+)[)#]", page.read_text("utf-8"))
        if "://" not in target and not (page.parent / target).exists()
    ]
    assert broken == []


def test_pages_named_in_code_and_comments_exist():
    sources = [
        path for folder in ("docs", "orbit_net", "scripts", "tests") for path in (DOCS.parent / folder).rglob("*.py")
    ]
    texts = [path.read_text("utf-8") for path in [*sources, *DOCS.rglob("*.yaml")]]
    named = {page for text in texts for page in re.findall(r"\bdocs/([\w/-]+\.md)", text)}
    assert "transports/tour.md" in named
    assert sorted(page for page in named if not (DOCS / page).exists()) == []


@pytest.mark.parametrize("subject", ["streams", "health", "pool", "transactions", "raft"])
def test_page_of_a_transport_opens_with_a_program_and_ends_with_its_faults_and_settings(subject):
    opening, *sections = (DOCS / "transports" / f"{subject}.md").read_text("utf-8").split("\n## ")
    [(program, printed)] = PROGRAM.findall(opening)
    assert RUN in program
    assert printed
    titles = [section.partition("\n")[0] for section in sections]
    assert titles[-2:] == ["What happens after a fault", "Settings and limits"]


def test_manual_stays_short_and_its_sidebar_has_at_most_eight_groups():
    """The pages for contributors and the history of releases stand apart, and do not count."""
    apart = re.compile(r"internals/|changelog|upgrading")
    written = [page for page in PAGES if page.name != "vulnerabilities.md"]  # make docs copies that one
    assert len([page for page in written if not apart.search(page.relative_to(DOCS).as_posix())]) <= 60
    assert 0 < (DOCS / "index.md").read_text("utf-8").count("\n:caption: ") <= 8


def test_every_page_is_in_one_table_of_contents():
    listed = [
        (page.parent / f"{entry.rpartition('<')[2].removesuffix('>')}.md").resolve()
        for page in PAGES
        for tree in re.findall(r"^```\{toctree\}\n(.*?)^```", page.read_text("utf-8"), re.DOTALL | re.MULTILINE)
        for entry in re.findall(r"^[^:\n].*", tree, re.MULTILINE)
    ]
    assert [page for page in PAGES if listed.count(page.resolve()) != 1] == [DOCS / "index.md"]


def test_programs_import_no_private_module():
    private = re.compile(r"^ *(?:from|import) orbit_net[\w.]*\._", re.MULTILINE)
    assert [path.name for path in [*PAGES, *DOCS.rglob("*.py")] if private.search(path.read_text("utf-8"))] == []


@pytest.mark.slow
def test_tests_named_in_the_docs_exist():
    tests = "\n".join(path.read_text("utf-8") for path in (DOCS.parent / "tests").rglob("test_*.py"))
    named = {name for page in [*PAGES, GUARANTEES] for name in re.findall(r"`(test_\w+)`", page.read_text("utf-8"))}
    assert named
    assert sorted(name for name in named if f"def {name}(" not in tests) == []
