"""Real clients and OpenAPI tools against the example in docs/examples/library (``make web-clients``).

They run in a network namespace with loopback alone, because a browser contacts its maker's hosts.
"""

import http.client
import json
import os
import signal
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import anyio
import pytest

from orbit_net.cli import main
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.frontend.wire import delimited
from orbit_net.compiler.sources.inputs import find_inputs
from orbit_net.server import Server
from support.certificates import Site
from support.etcd_server import free_ports
from support.web import files as files_service
from support.web_clients import PACKAGES, SECONDS, TOOLS, program, run

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
EXAMPLE = HERE.parents[1] / "docs" / "examples" / "library"


@pytest.fixture(scope="module")
def page():
    """The origin of the example's page."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=EXAMPLE)) as files:
        threading.Thread(target=files.serve_forever).start()
        yield f"http://localhost:{files.server_port}"
        files.shutdown()


@pytest.fixture
def server(request, page):
    """The URL of the example's service, on asyncio unless parametrized. It must log no error."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    options = ["--listen", address, "--openapi", "--cors-origin", page, "--loop", getattr(request, "param", "asyncio")]
    command = [sys.executable, "-m", "orbit_net.cli", "serve", "service:Library", *options]
    with subprocess.Popen(command, cwd=EXAMPLE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("serving" in line for line in process.stderr)
            yield f"http://{address}"
        finally:
            process.terminate()
        log = process.communicate(timeout=SECONDS)[1]
    assert process.returncode == 0, log
    assert "ERROR" not in log, log


each_loop = pytest.mark.parametrize("server", ["asyncio", "trio"], indirect=True)


def curl(*arguments):
    return json.loads(run(program("curl"), "-sS", *arguments))


def browse(*arguments):
    chromium = program(os.environ.get("CHROMIUM", "chromium"), "chromium-browser", "google-chrome")
    env = {**os.environ, "NODE_PATH": str(PACKAGES / "node_modules")}
    return json.loads(run(program("node"), HERE / "browser.cjs", chromium, *arguments, env=env))


@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
def test_curl_calls_connect_and_rest_routes_and_reads_events(server, version):
    first = curl(version, "--json", '{"title": "Émile"}', f"{server}/library.v1.Library/AddBook")
    second = curl(version, "--json", '{"title": "Opticks", "genre": "GENRE_SCIENCE"}', f"{server}/v1/books")
    assert (first["title"], curl(version, f"{server}/v1/books/1")) == ("Émile", first)
    assert curl(version, f"{server}/v1/books?genre=GENRE_SCIENCE") == {"books": [second]}
    assert curl(version, "-X", "DELETE", f"{server}/v1/books/1") == {}
    assert curl(version, f"{server}/v1/books/1") == {"code": "not_found", "message": "there is no book 1"}
    events = run(program("curl"), "-sSN", version, "-H", "connect-timeout-ms: 1000", f"{server}/v1/books:watch")
    book, end, rest = events.split("\n\n")
    assert (json.loads(book.removeprefix("data: ")), rest) == (second, "")
    assert end.startswith('event: end\ndata: {"error":{"code":"deadline_exceeded"')


@pytest.fixture
def descriptors(tmp_path):
    files = read_protos(find_inputs(["library.proto"], [EXAMPLE]))
    (tmp_path / "library.binpb").write_bytes(b"".join(delimited(1, file) for file in files))
    return tmp_path / "library.binpb"


@pytest.mark.parametrize("protocol", ["connect", "grpcweb", "grpc"])
def test_buf_curl_calls_over_both_http_versions(server, protocol, descriptors):
    buf = [program(str(PACKAGES / "node_modules" / ".bin" / "buf")), "curl", f"--protocol={protocol}"]
    reflection, schema = "--http2-prior-knowledge", f"--schema={descriptors}"
    for option in [reflection] if protocol == "grpc" else [reflection, schema]:
        added = run(*buf, option, "-d", '{"title": "Émile"}', f"{server}/library.v1.Library/AddBook")
        assert json.loads(added)["title"] == "Émile"
        # The exit status is 8 times the code.
        missing = run(*buf, option, "-d", '{"id": 9}', f"{server}/library.v1.Library/GetBook", status=40)
        assert json.loads(missing) == {"code": "not_found", "message": "there is no book 9"}
    with subprocess.Popen(
        [*buf, option, f"{server}/library.v1.Library/WatchBooks"], stdout=subprocess.PIPE, process_group=0
    ) as watch:
        try:
            assert any("Émile" in line.decode() for line in watch.stdout)
        finally:
            os.killpg(watch.pid, signal.SIGTERM)  # npm's wrapper and the program


@each_loop
def test_connect_web_and_grpc_web_call_across_origins(server, page, descriptors):
    expected = {
        name: {"title": f"{name} ä", "error": [5, "there is no book -1"], "streamed": [f"{name} ä", "live"]}
        for name in ("connect-json", "connect-binary-get", "grpc-web", "grpc-web-text")
    }
    assert browse("clients", page, server, descriptors) == {**expected, "removed": 200}


def test_a_page_of_another_origin_changes_nothing(server, page):
    book = curl("--json", '{"title": "Opticks"}', f"{server}/v1/books")
    sent = browse("foreign", page.replace("localhost", "127.0.0.1"), server, str(book["id"]))
    assert sent == [False, True, True] * 2 + [True, False]  # the browser stops only those that need a preflight
    assert curl(f"{server}/v1/books") == {"books": [book]}


@pytest.mark.anyio
async def test_chromium_logs_in_with_several_cookies_over_tls(page, tmp_path):
    def login(call):
        if call.http.url.endswith("/login"):
            call.http.set_cookie("theme", "dark", httponly=False)
            call.http.set_cookie("__Host-session", "Zoë; 1")
            call.http.add_header("location", "/v1/notes/me")
            call.http.status = 302

    async with Server([files_service(login)], web=True, tls=Site(tmp_path).for_server()) as server:
        [target] = await server.listen("127.0.0.1:0")
        seen = await anyio.to_thread.run_sync(browse, "login", page, f"https://{target}")
    cookies = {"odd": '{"ä": 1}', "theme": "dark", "__Host-session": "Zoë; 1"}
    assert seen == {"protocol": "h2", "path": "/v1/notes/me", "cookies": cookies, "visible": False}


def first_bytes_through_nginx(upstream, folder, requests):
    [port] = free_ports(1)
    paths = "".join(f"{name}_temp_path {folder};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    site = f"listen 127.0.0.1:{port}; location / {{ proxy_pass http://{upstream}; }}"
    process = f"user root; daemon off; master_process off; pid {folder}/pid; error_log stderr notice; events {{}}"
    (folder / "nginx.conf").write_text(f"{process} http {{ access_log off; {paths} server {{ {site} }} }}")
    command = [program("nginx", "/usr/sbin/nginx"), "-e", "stderr", "-c", folder / "nginx.conf"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as nginx:
        try:
            assert any(": nginx/" in line for line in nginx.stderr)  # it logs its version once it listens
            for request in requests:
                connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
                connection.request(*request)
                yield connection.getresponse().read(5)
                connection.close()
        finally:
            nginx.kill()


@pytest.mark.anyio
async def test_streams_arrive_at_once_behind_a_default_nginx(tmp_path):
    body = b'\0\0\0\0\x12{"text":"forever"}'
    requests = [("GET", "/v1/watch/forever"), ("GET", "/v1/watch/forever?$alt=json")]
    kinds = ("application/connect+json", "application/grpc-web+json")
    requests += [("POST", "/files.Files/Watch", body, {"content-type": kind}) for kind in kinds]
    async with Server([files_service()], web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        seen = await anyio.to_thread.run_sync(list, first_bytes_through_nginx(target, tmp_path, requests))
    assert seen == [b"data:", b'[{"te', body[:5], body[:5]]


def test_the_page_of_the_example_adds_and_shows_books(server, page):
    assert browse("example", page, server, TOOLS / "example.png") == {
        "error": "invalid_argument: the title is empty",
        "books": ["Frankenstein", "<b>On the Origin of Species</b>"],
    }


@pytest.mark.parametrize(
    "proto",
    [EXAMPLE / "library.proto", HERE.parent / "rpc/server/web/rest.proto", HERE.parent / "rpc/server/web/shop.proto"],
)
def test_the_openapi_document_is_valid(proto, tmp_path):
    document = tmp_path / "openapi.json"
    assert (
        main(["gen", f"-I{proto.parent}", f"--out={tmp_path / 'generated'}", f"--openapi={document}", str(proto)]) == 0
    )
    run(TOOLS / "bin" / "openapi-spec-validator", "--schema=3.1", document)


def test_schemathesis_finds_no_server_error_and_no_undocumented_response(server, tmp_path):
    checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
    options = [f"--checks={checks}", "--seed=1", "--max-examples=50", "--no-color"]
    options.append("--exclude-operation-id-regex=Watch")  # endless streams
    run(TOOLS / "bin" / "schemathesis", "run", f"{server}/openapi.json", *options, cwd=tmp_path)
