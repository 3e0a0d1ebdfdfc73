"""The recipes of docs/grpc for cookies and forms work."""

import re
from contextlib import suppress
from pathlib import Path

import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from support.web import files, files_protos

pytestmark = [pytest.mark.anyio, pytest.mark.once]

PAGES = Path(__file__).parents[2] / "docs" / "grpc"


def recipe(page, name):
    text = (PAGES / page).read_text("utf-8")
    [code] = [each for each in re.findall(r"```py\n(.*?)```", text, re.DOTALL) if f"def {name}(" in each]
    exec(code, names := {})
    return names[name]


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["connect", "grpc-web"])
async def test_the_cookie_jar_returns_cookies_until_they_are_deleted(protocol):
    def hook(call):
        if call.metadata.get("step") == "in":
            call.http.set_cookie("session", "a=b; ä")
            call.http.set_cookie("theme", "dark")
        elif call.metadata.get("step") == "out":
            call.http.set_cookie("session", "", max_age=0)
            call.abort(Status.UNAUTHENTICATED)

    api, seen = files_protos().files, []
    async with Server([files(hook)], web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(f"http://{target}", protocol=protocol) as channel:
            recipe("web.md", "keep_cookies")(channel)
            for step in ("in", "read", "out", "read"):
                with suppress(RpcError):
                    seen.append((await api.services.FilesStub(channel).get(api.Note(), metadata={"step": step})).labels)
    assert seen == [{}, {"session": "a=b; ä", "theme": "dark"}, {"theme": "dark"}]


def test_a_form_is_split_into_its_unchanged_parts():
    content = bytes(range(256)) + b"\r\n\n\r--a\r\n"
    parts = [('name="title"', "Öl".encode()), ('name="file"; filename="é.png"\r\ncontent-type: image/png', content)]
    data = b"".join(
        b"--ab\r\ncontent-disposition: form-data; %s\r\n\r\n%s\r\n" % (head.encode(), body) for head, body in parts
    )
    body = files_protos().google.api.HttpBody("multipart/form-data; boundary=ab", data + b"--ab--\r\n")
    assert list(recipe("rest.md", "form_parts")(body)) == [("title", None, "Öl".encode()), ("file", "é.png", content)]
    body.data = data
    with pytest.raises(ValueError, match="not a complete"):
        list(recipe("rest.md", "form_parts")(body))
