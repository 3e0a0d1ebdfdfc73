"""Static extraction of the package's log calls, with logger, levels and message."""

import ast
import logging
import re
from collections import defaultdict
from dataclasses import dataclass
from functools import cache

from support.layout import WRITTEN, tree_of

__all__ = ["LogCall", "log_calls"]

_LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR")
_METHODS = {**{level.lower(): level for level in _LEVELS}, "exception": "ERROR"}
_GIVEN = "orbit_net.…"
"""Placeholder for a logger that is passed as an argument."""
_FIELD = re.compile(r"%[+\-0#]*[\d.]*[a-zA-Z]")


@dataclass(frozen=True, order=True)
class LogCall:
    """A log call in the source. ``gated`` means rate-limited to once a minute."""

    logger: str
    text: str
    levels: tuple[str, ...]
    gated: bool


@cache
def log_calls():
    """Return all of them, in the order of their loggers."""
    return sorted({call for path in WRITTEN for call in _of_module(tree_of(path))})


def _of_module(tree):
    loggers, strings = {}, {}
    for node in tree.body:
        match node:
            case ast.Assign(targets=[ast.Name(name)], value=value) | ast.AnnAssign(target=ast.Name(name), value=value):
                if isinstance(value, ast.Call) and ast.unparse(value.func) == "logging.getLogger":
                    loggers[name] = ast.literal_eval(value.args[0])
                elif isinstance(value, ast.Constant) and isinstance(value.value, str):
                    strings[name] = value.value
    for function in ast.walk(tree):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            given = {argument.arg: _GIVEN for argument in function.args.args if argument.arg == "log"}
            yield from _of_function(function, loggers | given, strings)


def _of_function(function, loggers, strings):
    """Yield its calls; a name has the values that it was given since the call before."""
    values = defaultdict(list)
    for node in sorted(ast.walk(function), key=lambda node: getattr(node, "lineno", 0)):
        match node:
            case ast.Assign(targets=[ast.Name(name)], value=value):
                values[name].append(value)
            case ast.Assign(targets=[ast.Tuple(names)], value=ast.Tuple(several)):
                for name, value in zip(names, several, strict=False):
                    values[ast.unparse(name)].append(value)
            case ast.Call(func=ast.Attribute(ast.Name(logger), method), args=[first, *rest]) if logger in loggers:
                if method == "log":
                    levels, gated = _levels(first, values)
                    first = rest[0]
                elif method in _METHODS:
                    levels, gated = (_METHODS[method],), False
                else:
                    continue
                for text in _texts(first, values, strings):
                    yield LogCall(loggers[logger], _FIELD.sub("…", text).replace("%%", "%"), levels, gated)
                values = defaultdict(list)


def _levels(expression, values):
    """Return an expression's possible log levels, and whether a rate limiter selects one."""
    known = values.get(ast.unparse(expression), [expression])
    nodes = [node for value in known for node in ast.walk(value)]
    names = {node.attr for node in nodes if isinstance(node, ast.Attribute) and node.attr in _LEVELS}
    # One line a minute, and DEBUG for what comes between (orbit_net/_base/log/rate_limit.py).
    gates = [node for node in nodes if isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "level"]
    if any("logging." not in ast.unparse(gate) for gate in gates):
        names.add("WARNING")
    assert names, ast.unparse(expression)
    if gates:
        names.discard("DEBUG")  # that is what comes between
    return tuple(sorted(names, key=logging.getLevelNamesMapping().get)), bool(gates)


def _texts(expression, values, strings):
    match expression:
        case ast.Constant(str(text)):
            return [text]
        case ast.Name(name) if name in values:
            return [text for value in values[name] for text in _texts(value, {}, strings)]
        case ast.Name(name) if name in strings:
            return [strings[name]]
        case ast.IfExp(_, one, other):
            return _texts(one, values, strings) + _texts(other, values, strings)
    raise AssertionError(f"the text of a log line is not to be read from the code: {ast.unparse(expression)}")
