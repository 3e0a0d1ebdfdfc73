"""Builds the API page: one HTML response with its script, its style and the OpenAPI document.

The page at ``docs_path`` takes credentials and headers for its calls. It supports streams and files, loads nothing from
other hosts, and stores no credentials.

The page works under any path prefix. If a REST route has the same path as the page, the server serves that route
instead of the page.

The page renders the protos' comments as Markdown, including tables. Images become links. HTML in a comment is shown as
plain text, and so is a link whose scheme is not ``http``, ``https`` or ``mailto``. Requests and replies are always
plain text.
"""

from __future__ import annotations

from base64 import b64encode
from functools import cache
from hashlib import sha256
from importlib.resources import files
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from orbit_net._rpc.http2.header_block import Field

_HTML: Final = b"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>API</title>
<link rel="icon" href="data:,">
<style>%s</style>
<body>
<noscript>This page needs JavaScript.</noscript>
<script type="application/json" id="openapi" data-root="./%s">%s</script>
<script type="module">%s</script>
</html>
"""
_POLICY: Final = (
    b"default-src 'none'; style-src 'sha256-%s'; script-src 'sha256-%s'; connect-src 'self'; img-src data:; "
    b"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
)


def page(document: bytes, path: str) -> tuple[bytes, list[Field]]:
    """Return the body and the headers of the page that is served at ``path``."""
    style, script = _asset("page.css"), _asset("markdown.js") + _asset("page.js")
    # A relative root also works behind a proxy that strips a prefix which the server does not know.
    root = b"../" * (path.count("/") - 1)
    # Without "<", no comment can end the element.
    body = _HTML % (style, root, document.replace(b"<", b"\\u003c"), script)
    policy = _POLICY % tuple(b64encode(sha256(each).digest()) for each in (style, script))
    return body, [(b"content-security-policy", policy), (b"cache-control", b"no-cache")]


@cache
def _asset(name: str) -> bytes:
    # Read as text, because browsers normalize line ends before they hash.
    return files("orbit_net._rpc.server.web").joinpath(name).read_text("utf-8").encode()
