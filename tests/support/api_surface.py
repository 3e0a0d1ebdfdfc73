"""A description of the public API of the imported orbit_net, as lines whose fields are separated by tabs.

    module   MODULE
    name     MODULE:NAME[.MEMBER]  KIND                  class, function, async, property, attribute or value
    call     MODULE:NAME[.MEMBER]  (a, /, b=, *, c)      ``=`` marks a default; ``self`` is omitted
    same     MODULE:NAME           MODULE:NAME           two names of one class
    base     MODULE:NAME           MODULE:CLASS          a base class of an exception
    cli      COMMAND               [FLAG  switch|value]
    config   KEY                   VARIABLE

The lines do not depend on the Python version. :mod:`support.api_check` checks that recorded lines still hold.
"""

import enum
import inspect
import io
import os
import re
from contextlib import redirect_stderr, redirect_stdout
from functools import cache
from importlib import import_module
from inspect import Parameter
from unittest import mock

_SPECIAL_METHODS = {
    *("__aenter__", "__aexit__", "__enter__", "__exit__", "__aiter__", "__anext__", "__iter__", "__await__"),
    *("__len__", "__getitem__", "__contains__", "__call__"),
}
_ASSIGNMENT = re.compile(r"\bself\.(\w+)\s*(?::[^=\n]+)?=[^=]")
_STARS = {Parameter.VAR_POSITIONAL: "*", Parameter.VAR_KEYWORD: "**"}
CALLABLE_KINDS = ("class", "function", "async")


def describe(public):
    """Return all lines, given the public names of each public module."""
    return {*python_lines(public), *cli_lines(), *config_lines()}


# --- Python ------------------------------------------------------------------------------------------


def python_lines(public):
    """Yield the lines about modules, their names and the members of their classes."""
    exports = [(import_module(module), name) for module, names in public.items() for name in names]
    first_paths = {}
    for module, name in exports:
        first_paths.setdefault(id(getattr(module, name)), f"{module.__name__}:{name}")

    yield from (f"module\t{module}" for module in public)
    for module, name in exports:
        value, path = getattr(module, name), f"{module.__name__}:{name}"
        yield from _name_lines(path, module, name, kind_of(value))
        if kind_of(value) != "class" or not _is_ours(value):
            continue
        if first_paths[id(value)] != path:
            yield f"same\t{path}\t{first_paths[id(value)]}"
        for member, kind in members(value).items():
            yield from _name_lines(f"{path}.{member}", value, member, kind)
        for base in value.__mro__[1:]:
            if issubclass(base, Exception) and base is not Exception:
                base_path = first_paths.get(id(base)) if _is_ours(base) else f"{base.__module__}:{base.__name__}"
                if base_path:
                    yield f"base\t{path}\t{base_path}"


def _name_lines(path, owner, name, kind):
    yield f"name\t{path}\t{kind}"
    if kind in CALLABLE_KINDS and (found := parameters(owner, name)) is not None:
        yield f"call\t{path}\t{format_parameters(found)}"


def locate(path):
    """Return the module or class that holds ``MODULE:NAME[.MEMBER]``, and the last name."""
    module, _, dotted = path.partition(":")
    owner, (*outer, name) = import_module(module), dotted.split(".")
    for each in outer:
        owner = getattr(owner, each)
    return owner, name


def _is_ours(value):
    return (getattr(value, "__module__", None) or "").startswith("orbit_net")


def kind_of(value):
    """Return the KIND field for an object."""
    if isinstance(value, staticmethod | classmethod):
        value = value.__func__
    if inspect.isclass(value):
        return "class"
    if inspect.isfunction(value):
        # Not iscoroutinefunction(): from Python 3.12 on it also accepts marked functions, such as the methods of stubs.
        return "async" if value.__code__.co_flags & inspect.CO_COROUTINE else "function"
    return "property" if isinstance(value, property) else "value"


def members(cls):
    """Return the kind of each public member that ``cls`` defines or inherits from a class of orbit_net."""
    found = {}
    for base in reversed([base for base in cls.__mro__ if _is_ours(base)]):
        attributes = [*inspect.get_annotations(base), *getattr(base, "__dataclass_fields__", ())]
        attributes += _assigned_by(vars(base).get("__init__"))
        found |= {name: kind_of(value) for name, value in vars(base).items()}
        found |= {name: "attribute" for name in attributes if found.get(name, "value") == "value"}
    return {name: kind for name, kind in found.items() if not name.startswith("_") or name in _SPECIAL_METHODS}


@cache
def _assigned_by(constructor):
    try:
        return _ASSIGNMENT.findall(inspect.getsource(constructor))
    except (OSError, TypeError):  # there is none, or it is generated
        return []


def parameters(owner, name):
    """Return the parameters that a caller of ``owner.name`` passes, or None if orbit_net does not define them."""
    value = getattr(owner, name)
    if inspect.isclass(value) and (
        issubclass(value, enum.Enum) or not _is_ours(value) or vars(value).get("_is_protocol")
    ):
        return None
    try:
        found = list(inspect.signature(value).parameters.values())
    except (TypeError, ValueError):
        return None
    member = inspect.getattr_static(owner, name, None) if inspect.isclass(owner) else None
    is_method = inspect.isfunction(member) or inspect.isdatadescriptor(member)  # the latter is an alias of a method
    return found[1:] if is_method and found and found[0].kind is not Parameter.VAR_POSITIONAL else found


def format_parameters(found):
    """Return a parameter list without annotations and default values."""
    words, previous = [], None
    for parameter in found:
        if previous is Parameter.POSITIONAL_ONLY and parameter.kind is not previous:
            words.append("/")
        if parameter.kind is Parameter.KEYWORD_ONLY and previous not in (parameter.kind, Parameter.VAR_POSITIONAL):
            words.append("*")
        optional = "" if parameter.default is Parameter.empty else "="
        words.append(_STARS.get(parameter.kind, "") + parameter.name + optional)
        previous = parameter.kind
    if previous is Parameter.POSITIONAL_ONLY:
        words.append("/")
    return f"({', '.join(words)})"


# --- command line ------------------------------------------------------------------------------------


def cli_lines(command="orbit-net"):
    """Yield the lines about a command and its subcommands."""
    text = help_of(command)
    assert text is not None, f"{command} --help failed"
    yield f"cli\t{command}"
    yield from (f"cli\t{command}\t{flag}\t{kind}" for flag, kind in flags_in(text).items())
    click_section = text.partition("\nCommands:\n")[2]
    argparse_section = text.partition("positional arguments:\n")[2].partition("\n\n")[0]
    for name in [
        *re.findall(r"^  ([a-z][\w-]*)", click_section, re.MULTILINE),
        *re.findall(r"^    ([a-z][\w-]*)(?:  |$)", argparse_section, re.MULTILINE),
    ]:
        yield from cli_lines(f"{command} {name}")


def help_of(command, *arguments):
    """Run ``command --help arguments`` in this process and return its output, or None if it fails."""
    from orbit_net.cli import main

    output = io.StringIO()
    with (
        mock.patch.dict(os.environ, COLUMNS="100", PYTHON_COLORS="0"),
        redirect_stdout(output),
        redirect_stderr(io.StringIO()),
    ):
        try:
            status = main([*command.split()[1:], "--help", *arguments])
        except SystemExit as ending:
            status = ending.code
    return None if status else output.getvalue()


def flags_in(text):
    """Return ``switch`` or ``value`` for each flag in a help text of click or argparse."""
    found = {}
    for usage in re.findall(r"^  (-\S.*?)(?:  |$)", text.partition("ptions:\n")[2], re.MULTILINE):
        words = usage.replace(",", " ").replace(" / ", " ").split()
        kind = "switch" if words[-1].startswith("-") else "value"
        found |= {word: kind for word in words if re.fullmatch(r"--?[A-Za-z][\w-]*", word)}
    return found


# --- configuration -----------------------------------------------------------------------------------


def config_lines():
    """Return the lines about the keys of a node's configuration."""
    from orbit_net._cluster.node.configuration.keys import KEYS

    return [f"config\t{key.name}\t{key.variable}" for key in KEYS.values()]
