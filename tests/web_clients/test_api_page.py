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

WEB = WebSettings(docs_path="/help/api", openapi_patch={"info": {"title": "Shop API"}})
ENV = {**os.environ, "NODE_PATH": str(PACKAGES / "node_modules")}
EXPECTED = {
    "problems": [],
    "denied": "unauthenticated",
    "created": {"displayName": "<b>Lamp</b>", "owner": "Bearer t7"},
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
