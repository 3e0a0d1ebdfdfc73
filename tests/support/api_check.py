"""The check that recorded lines of :mod:`support.api_surface` still hold for the imported orbit_net.

Additions pass, and so do deprecated aliases of names, members and keywords. Each ``_check_*`` function takes the fields
of one line and returns a description of the break, or None.
"""

import inspect
import warnings
from functools import cache
from importlib import import_module
from inspect import Parameter

from orbit_net._base import deprecation
from orbit_net.node import ConfigValidationError, NodeConfig
from support.api_surface import (
    CALLABLE_KINDS,
    flags_in,
    format_parameters,
    help_of,
    kind_of,
    locate,
    members,
    parameters,
)

_GONE = "is gone"


def read_lines(path):
    """Return the lines of a file without ``#`` comment lines and blank lines."""
    return [line for line in path.read_text("utf-8").splitlines() if line.strip() and not line.startswith("#")]


def find_breaks(lines):
    """Return sorted ``(subject, problem)`` pairs for the lines that no longer hold.

    The members of a removed module or class are not reported separately.
    """
    _cached_help.cache_clear()
    breaks = set()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        for line in lines:
            kind, subject, *fields = line.split("\t")
            try:
                problem = _CHECKS[kind](subject, *fields)
            except (ImportError, AttributeError) as error:
                problem = f"{_GONE} ({error})"
            if problem:
                breaks.add((subject, problem))
    gone = {subject for subject, problem in breaks if problem.startswith(_GONE)}
    return sorted(
        (subject, problem)
        for subject, problem in breaks
        if not gone & {subject.partition(":")[0], subject.rpartition(".")[0]} - {subject}
    )


def apply_exemptions(breaks, exemptions):
    """Return a message for each break whose subject is not exempt, and for each exemption that matches no break."""
    stale = set(exemptions) - {subject for subject, _ in breaks}
    return [
        *(f"{subject} {problem}" for subject, problem in breaks if subject not in exemptions),
        *(f"{subject} is exempt but not broken: delete the exemption" for subject in sorted(stale)),
    ]


# --- Python ------------------------------------------------------------------------------------------


def _resolve(path):
    return getattr(*locate(path))


def _check_module(module):
    import_module(module)


def _check_name(path, old_kind):
    owner, name = locate(path)
    if not hasattr(owner, name):
        return None if inspect.isclass(owner) and name in members(owner) else _GONE
    # A deprecated alias is served by the module's __getattr__, so it is in neither of the two.
    # The grpcio adapter's __all__ must equal grpcio's, so its additional names are not listed there.
    is_listed = inspect.ismodule(owner) and not owner.__name__.startswith("orbit_net.grpcio")
    if is_listed and name in vars(owner) and name not in getattr(owner, "__all__", [name]):
        return "is no longer in __all__"
    value = getattr(owner, name)
    kind = kind_of(inspect.getattr_static(owner, name, value))
    if old_kind in CALLABLE_KINDS and not callable(value):
        return "is no longer callable"
    if (old_kind, kind) == ("function", "async"):
        return "must now be awaited"
    if (old_kind, kind) == ("async", "function") and not _returns_awaitable(value):
        return "can no longer be awaited"
    if old_kind in ("property", "attribute") and kind in ("function", "async"):
        return "must now be called"
    return None


def _returns_awaitable(function):
    annotation = str(inspect.get_annotations(function).get("return", ""))
    return inspect.iscoroutinefunction(inspect.unwrap(function)) or any(
        word in annotation for word in ("Awaitable", "Coroutine", "Call")
    )


def _check_call(path, old):
    owner, name = locate(path)
    current = parameters(owner, name) if hasattr(owner, name) else None  # the ``name`` line reports a removal
    if current is None or format_parameters(current) == old:
        return None
    if _accepts_old_calls(old, current, _renamed_keywords(_resolve(path))):
        return None
    return f"changed from {old} to {format_parameters(current)}"


def _accepts_old_calls(old, current, renamed):
    """Return whether every call that fits the parameter list ``old`` also fits the ``current`` parameters."""
    words = [word for word in old[1:-1].split(", ") if word]
    star = next((index for index, word in enumerate(words) if word.startswith("*")), len(words))
    positional_only = words.index("/") if "/" in words else 0
    positional = [word for word in words[:star] if word != "/"]
    keyword_only = [word for word in words[star:] if not word.startswith("*")]

    starred = [word for word in words if word.startswith("*") and word != "*"]
    variadic = {Parameter.VAR_KEYWORD if word.startswith("**") else Parameter.VAR_POSITIONAL for word in starred}
    if not variadic <= {parameter.kind for parameter in current}:
        return False
    names = [parameter.name for parameter in current]
    for index, word in enumerate(positional[positional_only:], positional_only):
        name = renamed.get(word.rstrip("="), word.rstrip("="))
        if name in names and names.index(name) != index:
            return False

    # Four calls: with all arguments and with only the required ones, each by position and by keyword.
    for with_optional in (True, False):
        given = [word for word in positional if with_optional or not word.endswith("=")]
        named = [word for word in keyword_only if with_optional or not word.endswith("=")]
        for by_position in (len(given), min(positional_only, len(given))):
            keywords = [word.rstrip("=") for word in given[by_position:] + named]
            try:
                inspect.Signature(current).bind(*given[:by_position], **{renamed.get(k, k): None for k in keywords})
            except TypeError:
                return False
    return True


def _renamed_keywords(value):
    """Return the old and current keywords that :func:`orbit_net._base.deprecation.renamed_keywords` was given."""
    function, renamed = value.__init__ if inspect.isclass(value) else value, {}
    while hasattr(function, "__wrapped__"):
        if getattr(function, "__globals__", None) is vars(deprecation):
            renamed |= inspect.getclosurevars(function).nonlocals.get("names", {})
        function = function.__wrapped__
    return renamed


def _check_same(path, other):
    return None if _resolve(path) is _resolve(other) else f"is no longer the same class as {other}"


def _check_base(path, base):
    return None if issubclass(_resolve(path), _resolve(base)) else f"is no longer a subclass of {base}"


# --- command line ------------------------------------------------------------------------------------

_cached_help = cache(help_of)


def _check_cli(command, flag=None, old_kind=None):
    text = _cached_help(command)
    if text is None:
        return _GONE
    kind = flags_in(text).get(flag)
    if kind == old_kind:
        return None
    if kind is not None:
        return f"{flag} changed from {old_kind} to {kind}"
    # The flag may be hidden. click rejects an unknown flag before it prints the help; argparse does not.
    is_click = "\nOptions:" in text
    if is_click and help_of(command, flag, *(["1"] if old_kind == "value" else [])) is not None:
        return None
    return f"{flag} {_GONE}"


# --- configuration -----------------------------------------------------------------------------------


def _check_config(key, variable):
    if _is_unknown(key, _load_key):
        return _GONE
    return f"is no longer set by {variable}" if _is_unknown(variable, _load_variable) else None


def _is_unknown(name, load):
    """Return whether ``load`` rejects ``name`` in the same words as a name that never existed."""
    wording = _wording_if_unknown(name, load)
    return any(name + wording in text for text in _errors(load, name))


@cache  # each release lists the same names, and the search for a similar name is slow
def _wording_if_unknown(name, load):
    invented = f"{name}_invented"
    [wording] = [text.rpartition(invented)[2].split(";")[0] for text in _errors(load, invented) if invented in text]
    assert wording.strip(), f"cannot recognise the error for the unknown name {invented}"
    return wording


def _errors(load, name):
    try:
        load(name)
    except ConfigValidationError as error:
        return str(error).splitlines()
    return []


def _load_key(key):
    section, _, name = key.partition(".")
    NodeConfig.load(environment={}, **{section: {name: object} if name else object})


def _load_variable(variable):
    NodeConfig.load(environment={variable: "?"})


_CHECKS = {
    "module": _check_module,
    "name": _check_name,
    "call": _check_call,
    "same": _check_same,
    "base": _check_base,
    "cli": _check_cli,
    "config": _check_config,
}
