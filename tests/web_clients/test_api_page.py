"""The API page in Chromium. A screenshot is left in .venv-web."""

import json
import os
import socket
import threading
from pathlib import Path

import pytest

from orbit_net.frameworks import lifespan
from orbit_net.server import AsgiApplication, Server, WebSettings
from support.shop import shop
from support.web_clients import PACKAGES, SECONDS, TOOLS, program, run, run_against

pytestmark = pytest.mark.slow

LINK = '<a href="{}" rel="noreferrer">{}</a>'.format
URL = "https://shop.example/a_(b)"
UNCHANGED = [
    "shelves/*/books/*, */a/*, a_b_c, *.a or *.b, 2 * 3 * 4, grid[x][y], [0, 1][2]",
    "[a](javascript:alert(1)) [b](JaVaScRiPt:c) [d](data:text/html,e) ![f](vbscript:g)",
]
MARKDOWN = {
    "## A `b` ##": "<h4>A <code>b</code></h4>",
    "*a* _b_ **c `d`** ***e***, \\*f\\* ``g`*h*``\nor\n404. i": (
        "<p><em>a</em> <em>b</em> <strong>c <code>d</code></strong> <em><strong>e</strong></em>, *f* <code>g`*h*</code>"
        " or 404. i</p>"
    ),
    f'[*a*]({URL} "b") <{URL}> ({URL}). ![{URL}](d.png) [Book][shop.v1.Book]': (
        f"<p>{LINK(URL, '<em>a</em>')} {LINK(URL, URL)} ({LINK(URL, URL)}). {LINK('d.png', URL)} Book</p>"
    ),
    " * a\nb\n   1. c\n   2. d\n\n * e": (
        '<ul><li><p>a b</p><ol start="1"><li><p>c</p></li><li><p>d</p></li></ol></li><li><p>e</p></li></ul>'
    ),
    "```json\n# <a>\n\n  *b*\n```": "<pre><code># &lt;a&gt;\n\n  *b*</code></pre>",
    "    - a\n\tb": "<pre><code>- a\nb</code></pre>",
    "> a\n> b": "<blockquote><p>a b</p></blockquote>",
    "| a | b |\n|---|:-:|\n| `c\\|d` | |": (
        "<table><tr><th>a</th><th>b</th></tr><tr><td><code>c|d</code></td><td></td></tr></table>"
    ),
    "<img src=a onerror=b()> <javascript:c>": "<p>&lt;img src=a onerror=b()&gt; &lt;javascript:c&gt;</p>",
    **{each: f"<p>{each}</p>" for each in UNCHANGED},
}
INFO = {"title": "Shop API", "description": "\n\n".join(MARKDOWN)}
WEB = WebSettings(docs_path="/help/api", openapi_patch={"info": INFO})
ENV = {**os.environ, "NODE_PATH": str(PACKAGES / "node_modules")}
EXPECTED = {
    "problems": [],
    "markdown": list(MARKDOWN.values()),
    "stressed": ["new"],
    "denied": "unauthenticated",
    "created": {"displayName": "<b>Lamp</b> **1**", "owner": "Bearer t7"},
    "live": {"displayName": "a"},
    "found": {"labels": {"a": "b&c"}},
    "imported": {"paths": ["a", "b"]},
    "file": "a/b c!",
    "filtered": 1,
    "title": "Shop API",
}


def browser(path):
    chromium = program(os.environ.get("CHROMIUM", "chromium"), "chromium-browser", "google-chrome")
    return program("node"), Path(__file__).with_name("api_page.cjs"), chromium, TOOLS / "api_page.png", path


@pytest.mark.anyio
@pytest.mark.once
async def test_a_reader_calls_each_kind_of_method():
    assert await run_against(Server([shop()], web=WEB), *browser("/help/api"), env=ENV) == EXPECTED


def test_the_page_works_under_a_mount_prefix():
    fastapi, uvicorn = pytest.importorskip("fastapi"), pytest.importorskip("uvicorn")
    rpc = AsgiApplication([shop()], web=WEB)
    app = fastapi.FastAPI(lifespan=lifespan(rpc))
    app.mount("/my/rpc", rpc)
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none", loop="asyncio"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, thread = (
            f"http://127.0.0.1:{listener.getsockname()[1]}",
            threading.Thread(target=server.run, args=([listener],)),
        )
        thread.start()
        try:
            assert json.loads(run(*browser("/my/rpc/help/api"), url, env=ENV)) == EXPECTED
        finally:
            server.should_exit = True
            thread.join(SECONDS)
