"""Generates the OpenAPI document of the services in ``.proto`` files, as a server with ``web=`` serves it."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from orbit_net._rpc.server.web.bindings import bindings_of
from orbit_net._rpc.server.web.openapi import GENERATOR, document
from orbit_net._rpc.server.web.patches import parse_patch
from orbit_net._rpc.server.web.schema import ApiSchema
from orbit_net._rpc.server.web.settings import WebSettings, is_closed
from orbit_net.compiler.emitters.comments import comments_by_name
from orbit_net.compiler.errors import CompileError, Mistake
from orbit_net.compiler.frontend.writer import serialize

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net._rpc.server.web.schema import Method
    from orbit_net.compiler.frontend.tree import File
    from orbit_net.compiler.sources.inputs import Inputs


def openapi_text(inputs: Inputs, parsed: list[File], patch: Path | None = None) -> str:
    """Return the document as JSON, changed by the merge patch in the file ``patch``.

    Raises :class:`CompileError`, also for an invalid ``google.api.http`` annotation. Hidden routes are left out.
    """
    schema, methods = _described(inputs, parsed)
    schema.comments = comments_by_name(parsed)
    bindings, errors, _ = bindings_of(schema, methods)
    if errors:
        raise CompileError(*(Mistake(f"invalid google.api.http route of {error}") for error in errors))
    written = document(schema, methods, bindings, {} if patch is None else _read_patch(patch))
    return json.dumps(written, indent=2, ensure_ascii=False) + "\n"


def route_errors(inputs: Inputs, parsed: list[File]) -> list[str]:
    """Return a message for each route that a server would ignore: it is invalid, or cannot be told from another."""
    _, errors, hidden = bindings_of(*_described(inputs, parsed))
    return errors + hidden


def _described(inputs: Inputs, parsed: list[File]) -> tuple[ApiSchema, list[Method]]:
    schema, methods = ApiSchema(), []
    for file in parsed:
        declared = schema.add([serialize(file, source_info=False)])
        if file.name in inputs.names:
            methods += [method for method in declared if not is_closed(WebSettings(), method.path)]
    return schema, methods


def _read_patch(path: Path) -> dict[str, Any]:
    try:
        patch = parse_patch(path.read_bytes())
    except OSError as error:
        raise CompileError(Mistake(f"cannot be read as JSON: {error}", str(path))) from error
    except ValueError as error:
        raise CompileError(Mistake(str(error), str(path))) from error
    if patch.get(GENERATOR[0], "") is None:
        raise CompileError(Mistake(f"cannot remove {GENERATOR[0]}, which marks the document as generated", str(path)))
    return patch


def is_current(text: str, path: Path) -> bool:
    """Return whether a file has the document ``text``. Raises :class:`CompileError` if it was not generated."""
    found = path.read_bytes() if path.is_file() else b""
    if found and json.dumps(GENERATOR[0]).encode() not in found:
        raise CompileError(
            Mistake("is not generated and would be overwritten; move it, or choose another name", str(path))
        )
    return found.replace(b"\r\n", b"\n") == text.encode()
