"""Finds the form of a message class's own parser that can pause, by the library that the parser belongs to."""
# ruff: noqa: PLC0415 - a program loads the code only for the libraries that it uses

from __future__ import annotations

from typing import Any

from orbit_net._rpc.codec.parsers import parsing_library, report_parser
from orbit_net._rpc.codec.steps import Steps, at_once


def parser_steps(parser: Any, data: bytes, *, accelerated: bool) -> Steps:
    """Return ``parser(data)``, in steps if possible. ``accelerated`` allows compiled code for Google's classes."""
    cls = getattr(parser, "__self__", None)
    report_parser(parser, cls, len(data))
    library = parsing_library(parser, cls)
    if library == "google":
        from orbit_net._rpc.codec.pb2.dispatch import dispatch_steps

        return (yield from dispatch_steps(parser, data, accelerated=accelerated))
    if library is None or not isinstance(cls, type) or parser.__name__ not in ("FromString", "parse", "from_binary"):
        return parser(data)
    if library == "orbit_net":
        return (yield from _our_steps(cls, parser, data))
    from orbit_net._rpc.codec.merging.choice import merging_steps

    return (yield from merging_steps(library, cls, parser, data))


def _our_steps(cls: type, parser: Any, data: bytes) -> Steps:
    """Parse with one of our classes. A hand-written parser runs in one step, unless its class has steps for it."""
    from orbit_net._rpc.codec.functions import parse_steps

    if hasattr(cls, "parse"):  # a generated message
        return parse_steps(cls, data)
    if hasattr(cls, "_from_string_steps"):
        steps: Steps = cls._from_string_steps(data)
        return steps
    return at_once(parser, data)
