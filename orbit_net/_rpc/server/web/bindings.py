"""Parses and checks ``google.api.http`` annotations (google/api/http.proto).

A route that ends in ``**/*`` normally loses to the route that ends at ``**``. There is one exception, for APIs like
Firestore's, whose paths alternate between a collection and a document. Suppose that an API has these methods:

- ``List`` lists a collection, and has the two routes ``docs/*`` and ``docs/*/**/*``.
- ``Get`` reads a document, and has the route ``docs/*/**``.

Without the exception, ``docs/*/**`` would always win over ``docs/*/**/*``, and a request to list a nested collection
would reach ``Get``. So the server lets the two methods alternate instead, by the number of segments after ``docs/``. An
odd number names a collection, and reaches ``List``. An even number names a document, and reaches ``Get``. So
``docs/users`` and ``docs/users/ada/books`` reach ``List``, and ``docs/users/ada`` reaches ``Get``.

Overlapping routes
------------------

Several routes may match one URL. A method's gRPC path wins over all REST routes, and so does a path from the settings,
such as ``health_path``. Among REST routes, the order in the protos does not matter. The server chooses as Envoy's
gRPC-JSON transcoder does:

- A route with a ``:verb`` wins. If its HTTP method is not the request's, the request gets 405.
  So ``books/*:archive`` wins over ``books/*``.
- Segments are compared from the left. A literal wins over ``*``, and ``*`` over ``**``.
  So ``books/*/**`` wins over ``books/**/notes``, ``*/new``.
- If routes are equal up to ``**``, the one with more segments after ``**`` wins, provided that these include a literal.
  It does not win for a URL in which its ``**`` would match nothing.
  So ``files/**/versions`` wins over ``files/**``, except for ``files/versions``.
- A route that has only wildcards after ``**`` loses to the route that ends at ``**``.
  So ``files/**`` wins over ``files/**/*``.

If a URL ends in a ``:verb`` that no route has, the server treats the ``:verb`` as part of the URL's last segment. For
example, the mistyped ``books/1:archve`` matches the route ``books/*``, with ``1:archve`` as the value of ``*``.

``gen --openapi`` treats an invalid or duplicate route as an error, and fails.

A method that streams its requests has no REST route. The exception is an upload, which receives the raw HTTP body in
pieces of type ``google.api.HttpBody``.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.descriptor import IDEMPOTENT
from orbit_net._rpc.server.web.http_body import is_download, is_upload
from orbit_net._rpc.server.web.masks import Update, update_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from orbit_net._rpc.codec.descriptor import HttpRule
    from orbit_net._rpc.server.web.schema import ApiSchema, Field, Method

WILDCARDS: Final = ("*", "**")

_LITERAL: Final = r"[\w.~%!$&'()+,;=@-]+"
_SEGMENT: Final = rf"(?:\*\*?|{_LITERAL})"
_PART: Final = re.compile(rf"/(?:({_SEGMENT})|\{{([\w.]+)(?:=({_SEGMENT}(?:/{_SEGMENT})*))?\}})", re.ASCII)
_TEMPLATE: Final = re.compile(rf"(?P<path>(?:{_PART.pattern})+|/)(?P<verb>:{_LITERAL})?", re.ASCII)
_HTTP_METHOD: Final = re.compile(r"\*|[A-Z-]+")
_ESCAPE: Final = re.compile(r"%[2-7][0-9A-Fa-f]")
_PATTERNS: Final = {"*": "/[^/]+", "**": "(?:/.*)?"}


@dataclass(frozen=True, slots=True)
class Variable:
    """A part of a path template that sets a field: the ``segments`` from ``start`` on."""

    fields: tuple[Field, ...]
    start: int
    segments: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Binding:
    """One REST route of a method.

    Attributes:
        http_method: In upper case, or ``*`` for any.
        segments: The literals and wildcards of the path.
        verb: The end of the path, with its colon, or "".
        pattern: Matches a raw path. It has a group for each variable, which includes the leading slash.
        has_body: Whether the request has a body: the field ``body``, or else the whole message.
        response_body: The field of the reply that is the response, or None for the whole message.
        update: The update mask of a PATCH route, or None.
        is_main: Whether the route is the rule itself, and not one of its ``additional_bindings``.
    """

    method: Method
    http_method: str
    segments: tuple[str, ...]
    verb: str
    variables: tuple[Variable, ...]
    pattern: re.Pattern[str]
    has_body: bool
    body: Field | None
    response_body: Field | None
    update: Update | None
    is_main: bool

    @property
    def takes_query(self) -> bool:
        """Whether the route declares query parameters. With ``body: "*"`` they only fill in what the body lacks."""
        return self.body is not None or not self.has_body

    def allows(self, http_method: str) -> bool:
        """Return whether a request with this HTTP method may use the route."""
        if http_method == "HEAD" and self.method.server_streaming and not is_download(self):
            return False
        # Any page can make a browser send these two.
        if http_method in ("GET", "HEAD"):
            return self.http_method in ("GET", http_method) or (self.http_method == "*" and self.method.is_safe)
        return self.http_method in (http_method, "*")


def ranked(bindings: Iterable[Binding]) -> list[Binding]:
    """Return routes in the order in which to try them, which is that of Envoy's gRPC-JSON transcoder.

    A route with a verb comes first. Then segments are compared from the left: a literal, before ``*``, before ``**``.
    A route that shares paths with another after ``**`` gets a pattern for its own share.
    """
    routes = {(each.http_method, each.verb, each.segments): each for each in bindings}
    keyed = []
    for binding in routes.values():
        order = [WILDCARDS.index(each) + 1 if each in WILDCARDS else 0 for each in binding.segments]
        pattern = binding.pattern
        if "**" in binding.segments:
            at = binding.segments.index("**") + 1
            order[at:], share = _after_double_star(binding, at, order[at:], routes)
            pattern = re.compile(pattern.pattern.replace(_PATTERNS["**"], share))
        key = not binding.verb, order, binding.http_method == "*", binding.http_method != "HEAD"
        keyed.append((key, replace(binding, pattern=pattern)))
    return [binding for _, binding in sorted(keyed, key=itemgetter(0))]


def _after_double_star(
    binding: Binding, at: int, kinds: list[int], routes: Mapping[tuple[str, str, tuple[str, ...]], Binding]
) -> tuple[list[int], str]:
    """Return the sort key of the segments that follow ``**``, from ``at`` on, and the pattern of the ``**``."""
    head, tail = binding.segments[:at], binding.segments[at:]

    def route(segments: tuple[str, ...]) -> Binding | None:
        return routes.get((binding.http_method, binding.verb, segments))

    if 0 in kinds:
        # files/**/versions comes before files/**, but leaves it files/versions. Tails are aligned with the path's end.
        shorter = (tail[start:] for start in range(1, len(tail) + 1) if "*" not in tail[start:])
        return [*reversed(kinds), 2], "/.*" if any(route(head + each) for each in shorter) else _PATTERNS["**"]
    # Firestore gets docs/*/**, and lists docs/* and docs/*/**/*. Collections and resources alternate (AIP-122), so
    # the method of docs/* gets every second length.
    if tail == ("*",) and route(head) and (top := route(head[:-1])) and top.method is binding.method:
        return [2], "/[^/]+(?:/[^/]+/[^/]+)*"
    # Google's grammar has no wildcard after **, so such a route takes nothing from one that ends there.
    return [3, len(tail)], _PATTERNS["**"]


def matches(routes: Iterable[Binding], path: str) -> Iterator[tuple[Binding, Sequence[str]]]:
    """Yield the :func:`ranked` routes of a raw path for any HTTP method, each with the raw text of its variables."""
    path, verb = _normalized(path), ""
    for binding in routes:
        # DELETE /books/1:archive has the wrong HTTP method. It does not delete a book called "1:archive".
        if verb and not binding.verb:
            return
        if found := binding.pattern.fullmatch(path):
            verb = binding.verb
            yield binding, found.groups()


def _normalized(path: str) -> str:
    """Decode the escapes of unreserved characters, which do not change a path (RFC 3986 §6.2.2.2)."""

    def decode(escape: re.Match[str]) -> str:
        character = chr(int(escape[0][1:], 16))
        return character if character.isalnum() or character in "-._~" else escape[0]

    return _ESCAPE.sub(decode, path)


def bindings_of(
    schema: ApiSchema, methods: Iterable[Method], known: Sequence[Binding] = ()
) -> tuple[list[Binding], list[str], list[str]]:
    """Return the ``known`` routes followed by those of ``methods``, and two lists of messages for routes left out.

    The first has those that are invalid or declared twice, the second those that others hide. Methods that stream
    their requests have routes only for uploads, which give way to an equal route of another kind of method.
    """
    found = {(each.http_method, each.segments, each.verb): each for each in known}
    declared: set[tuple[str, str]] = set()
    errors: list[str] = []
    hidden: list[str] = []
    for method in methods:
        if (first := method.options.http) is None:
            continue
        for rule in (first, *first.additional_bindings):
            try:
                binding = _binding(schema, method, rule)
            except ValueError as error:
                if not method.client_streaming:
                    errors.append(f"{method.name}: {error}")
                continue
            if method.client_streaming and not is_upload(binding):
                continue
            key, spelling = (binding.http_method, binding.segments, binding.verb), _without_variables(rule)
            if (other := found.setdefault(key, binding)) is not binding:
                found[key], loser = sorted((other, binding), key=lambda each: each.method.client_streaming)
                text = f"{loser.method.name}: {found[key].method.name} already has the route {' '.join(_route(rule))}"
                (errors if spelling in declared and not method.client_streaming else hidden).append(text)
            if not method.client_streaming:
                declared.add(spelling)
    routes = ranked(found.values())
    for binding in routes:
        if winners := _shadowing(binding, routes):
            route = f"{binding.http_method} /{'/'.join(binding.segments)}{binding.verb}"
            hidden.append(f"{binding.method.name}: every request for {route} goes to {' or '.join(sorted(winners))}")
            del found[binding.http_method, binding.segments, binding.verb]
    return list(found.values()), errors, hidden


def _without_variables(rule: HttpRule) -> tuple[str, str]:
    http_method, template = _route(rule)
    return http_method, _PART.sub(lambda part: f"/{part[1] or part[3] or '*'}", template)


def _shadowing(binding: Binding, routes: Iterable[Binding]) -> set[str]:
    """Return the methods whose earlier routes together take all paths of a route; none if it is reachable."""
    if "**" not in binding.segments:
        return set()
    similar = [each for each in routes if (each.http_method, each.verb) == (binding.http_method, binding.verb)]
    winners = set()
    # Only a wildcard matches the segment "*", so one path of each length stands for all.
    for count in range(max(len(each.segments) for each in similar) + 2):
        path = "/".join(("", *binding.segments)).replace("/**", "/*" * count) or "/"
        winner, _ = next(matches(similar, path + binding.verb))
        if winner is binding:
            return set()
        winners.add(winner.method.name)
    return winners


def _route(rule: HttpRule) -> tuple[str, str]:
    if rule.custom is not None:
        return rule.custom.kind.upper(), rule.custom.path
    routes = {"GET": rule.get, "PUT": rule.put, "POST": rule.post, "DELETE": rule.delete, "PATCH": rule.patch}
    return next(((name, path) for name, path in routes.items() if path), ("", ""))


def _binding(schema: ApiSchema, method: Method, rule: HttpRule) -> Binding:
    http_method, template = _route(rule)
    if not _HTTP_METHOD.fullmatch(http_method):
        raise ValueError("the rule has no HTTP method")
    if (parsed := _TEMPLATE.fullmatch(_normalized(template))) is None:
        raise ValueError(f"{template!r} is not a path template such as '/v1/{{name=books/*}}:verb'")
    if template == method.path and (http_method, rule.body, rule.response_body) != ("POST", "*", ""):
        raise ValueError(f"{template} is the method's own path, which the Connect protocol uses")
    if http_method in ("GET", "HEAD") and rule.body:
        raise ValueError(f"a {http_method} route cannot have a body")
    if http_method in ("GET", "HEAD") and method.options.idempotency_level == IDEMPOTENT:
        raise ValueError(f"any web page can send a {http_method}, and an IDEMPOTENT method may have side effects")
    segments: list[str] = []
    variables, pattern = [], ""
    for plain, name, inner in _PART.findall(parsed["path"]):
        own = tuple((plain or inner or "*").split("/"))
        part = "".join(_PATTERNS.get(each) or re.escape(f"/{each}") for each in own)
        if name:
            fields = schema.resolve(method.request, name)
            if fields is None or fields[-1].repeated or not fields[-1].is_text:
                raise ValueError(f"the path variable {name} is not a single scalar field of {method.request}")
            variables.append(Variable(fields, len(segments), own))
        pattern += f"({part})" if name else part
        segments += own
    if segments.count("**") > 1:
        raise ValueError(f"{template} has more than one **")
    verb = parsed["verb"] or ""
    body, bound = _top_level(schema, method.request, "body", rule.body), [each.fields[0] for each in variables]
    return Binding(
        method=method,
        http_method=http_method,
        segments=tuple(segments),
        verb=verb,
        variables=tuple(variables),
        pattern=re.compile((pattern or "/") + re.escape(verb)),
        has_body=bool(rule.body),
        body=body,
        response_body=_top_level(schema, method.reply, "response_body", rule.response_body),
        update=update_of(schema, method.request, body, bound) if http_method == "PATCH" and rule.body else None,
        is_main=rule is method.options.http,
    )


def _top_level(schema: ApiSchema, message: str, option: str, name: str) -> Field | None:
    if name in ("", "*"):
        return None
    fields = schema.resolve(message, name)
    if fields is None or len(fields) > 1:
        raise ValueError(f"the {option} {name!r} is not a top-level field of {message}")
    return fields[0]
