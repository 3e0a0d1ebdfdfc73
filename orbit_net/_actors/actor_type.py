"""Inspects actor classes: finds their methods, binds JSON arguments, and defines decorators such as ``reentrant``."""

from __future__ import annotations

import inspect
import re
import sys
from contextlib import suppress
from dataclasses import dataclass
from inspect import Parameter
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import read_json
from orbit_net._transports.streams.arguments import unwrap
from orbit_net.errors import ConfigurationError, InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from orbit_net.model import AddressableReference

Function = TypeVar("Function", bound="Callable[..., Any]")
Class = TypeVar("Class", bound=type)


_KEPT: Final = "__orbit_parameters__"

_NAMED: Final = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
_PLACED: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_REFERENCE_NAMES: Final = frozenset({"reference", "ref"})
_OPTIONAL_WORDS: Final = frozenset({"None", "NoneType", "Optional", "Union", "ForwardRef"})


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return a signature, also if its annotations have names that only type checkers import."""
    if sys.version_info >= (3, 14):  # which evaluates them here
        from annotationlib import Format  # noqa: PLC0415 - new in that version

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


class MethodParameters:
    """The parameters of one actor method, for fast argument checks. ``signature`` includes self."""

    __slots__ = ("_known", "_max_positional", "_min_positional", "_needed", "function", "needs_none", "signature")

    def __init__(self, function: Callable[..., Any]) -> None:
        self.signature = signature_of(function)
        self.function = function
        parameters = list(self.signature.parameters.values())[1:]
        placed = [one for one in parameters if one.kind in _PLACED]
        named = [one for one in parameters if one.kind in _NAMED]
        kinds = {one.kind for one in self.signature.parameters.values()}
        self._min_positional = sum(one.default is one.empty for one in placed)
        self._max_positional = inf if Parameter.VAR_POSITIONAL in kinds else len(placed)
        if any(one.kind is Parameter.KEYWORD_ONLY and one.default is one.empty for one in parameters):
            self._max_positional = -1  # a required keyword-only parameter: no positional call fits
        self._needed = {one.name for one in (*placed, *named) if one.default is one.empty}
        self.needs_none = not self._needed
        self._known = {one.name for one in named}

    @classmethod
    def of(cls, function: Any) -> MethodParameters | None:
        """Return the cached parameters of a function, or None if it is not ``async def``."""
        # Cache on the function, since a table would keep classes alive. Decorators copy attributes, so check the owner.
        kept: MethodParameters | None = getattr(function, _KEPT, None)
        if kept is not None and kept.function is function:
            return kept
        if not inspect.iscoroutinefunction(function):
            return None
        made = cls(function)
        with suppress(AttributeError, TypeError):  # a callable object that takes no attributes
            setattr(function, _KEPT, made)
        return made

    def has(self, named: Mapping[str, Any]) -> bool:
        """Return whether the named arguments cover all required parameters, and no unknown ones."""
        return self._needed <= named.keys() <= self._known

    def check(self, positional: Collection[Any], named: Mapping[str, Any]) -> None:
        """Raise :class:`TypeError` if the arguments do not fit. They are either all positional or all named."""
        if named:
            if self.has(named):
                return
        elif self._min_positional <= len(positional) <= self._max_positional:
            return
        # The slow path handles ``**kwargs`` and produces the error message.
        self.signature.bind(None, *positional, **named)

    def __repr__(self) -> str:
        return f"<MethodParameters of {self.function.__qualname__}{self.signature}>"


_MARK: Final = "__orbit_idempotent__"
REENTRANT: Final = "__orbit_reentrant__"
_STORED_AS: Final = "__orbit_stored_as__"
_HOOKS: Final = frozenset({"on_activate", "on_deactivate"})


class Marks(NamedTuple):
    """The names of a class's marked methods."""

    idempotent: frozenset[str] = frozenset()
    reentrant: frozenset[str] = frozenset()


_marked: Final[WeakKeyDictionary[type, Marks]] = WeakKeyDictionary()


def idempotent(function: Function) -> Function:
    """Mark an actor method as safe to run twice, so that it is retried if its connection is lost.

    Example::

        class Account:
            @idempotent
            async def balance(self) -> int: ...
    """
    setattr(function, _MARK, True)
    return function


def reentrant(function: Function) -> Function:
    """Let an actor method start immediately, even while other turns of its actor are waiting, or are waiting for it.

    It interleaves with them at each ``await``. In an :class:`Actor` with state, it sees the last saved state and must
    not change it.
    """
    setattr(function, REENTRANT, True)
    return function


@dataclass(frozen=True)
class StoredAs:
    """The result of :func:`stored_as`: a class decorator, and the metadata of a field's annotation."""

    name: str

    def __call__(self, kind: Class) -> Class:
        """Set the stored name of a class."""
        setattr(kind, _STORED_AS, self.name)
        return kind


def stored_as(name: str) -> Callable[[Class], Class]:
    """Let a renamed class or field keep its former name in the state store and between nodes.

    Decorate an actor class with it, or a dataclass that is a member of a union in an actor's state. Subclasses do not
    inherit that name. For a field of a dataclass, ``TypedDict`` or ``NamedTuple``, put it in ``Annotated``.

    Example::

        @dataclass
        class Purse:
            balance: Annotated[int, stored_as("credit")] = 0

        @stored_as("Wallet")
        class Account(Actor[Purse]): ...
    """
    if type(name) is not str or not name:
        raise ConfigurationError('stored_as needs the former name of the class or field, as in stored_as("Wallet")')
    return StoredAs(name)


def name_of(kind: type) -> str:
    """Return the name of a class in the state store and between nodes."""
    name: str = kind.__dict__.get(_STORED_AS, kind.__name__)
    return name


def is_typed(actor_class: type) -> bool:
    """Return whether a class derives from ``Actor``, without importing the package of durable actors."""
    return hasattr(actor_class, "_orbit_owner")


def marks_of(actor_class: type) -> Marks:
    """Return the names of a class's marked methods. The result is cached per class."""
    found = _marked.get(actor_class)
    if found is None:
        members = inspect.getmembers(actor_class)
        names = (frozenset(name for name, one in members if getattr(one, mark, False)) for mark in (_MARK, REENTRANT))
        found = _marked[actor_class] = Marks(*names)
    return found


def _constructor(actor_class: type) -> Callable[[AddressableReference], Any]:
    """Return a function that calls the class, with an actor's reference if the constructor takes one."""
    try:
        first = next(iter(signature_of(actor_class).parameters.values()), None)
    except ValueError:  # a subclass of a built-in type may have no signature
        return actor_class
    if is_typed(actor_class):
        takes_reference = first is not None and _is_reference(actor_class, first)
    else:  # the decorator of a plain actor's constructor may take the reference itself
        takes_reference = first is not None or hasattr(inspect.getattr_static(actor_class, "__init__"), "__wrapped__")
    return actor_class if takes_reference else lambda _: actor_class()


def _is_reference(actor_class: type, first: Parameter) -> bool:
    """Return whether the first parameter of an ``Actor``'s constructor gets the reference, or keeps its default.

    Raises :class:`ConfigurationError` if its declaration allows both.
    """
    if first.default is first.empty:
        return first.kind is not Parameter.VAR_KEYWORD
    if first.kind is Parameter.KEYWORD_ONLY:
        return False
    imported = getattr(inspect.getattr_static(actor_class, "__init__"), "__globals__", {})  # perhaps under an alias
    types = {getattr(imported.get(name), "__name__", name) for name in _type_names(first.annotation)}
    if types == {"AddressableReference"}:
        return True
    if first.name.strip("_") in _REFERENCE_NAMES:
        return types.isdisjoint({"str", "int"}) and not isinstance(first.default, (str, int))
    if first.default is None and types <= {"Any", "object"}:
        raise ConfigurationError(
            f"the constructor of {actor_class.__name__} has the optional parameter {first.name!r}, which may or may "
            "not be the actor's reference; annotate it with its type, such as 'AddressableReference | None', or "
            "give the node a factory"
        )
    return False


def _type_names(annotation: Any) -> set[str]:
    """Return the names in an annotation, without modules and None. As text, it needs no import to have run."""
    if annotation is Parameter.empty:
        return set()
    text = getattr(annotation, "__forward_arg__", None) or inspect.formatannotation(annotation)
    return set(re.findall(r"\b\w+\b(?![.=])", text)) - _OPTIONAL_WORDS


class ActorType:
    """A registered actor type. Its methods are the class's public ``async def`` methods, except the two hooks.

    ``local`` names further public members that are not invoked remotely.

    Raises :class:`ConfigurationError` if there are none, or if a public method is not ``async def`` or lacks ``self``.
    """

    def __init__(
        self,
        actor_class: type,
        name: str,
        factory: Callable[[AddressableReference], Any] | None = None,
        local: Collection[str] = (),
    ) -> None:
        self.name = name
        self.make: Callable[[AddressableReference], Any] = _constructor(actor_class) if factory is None else factory
        self._methods = _methods_of(actor_class, local)
        self.invocable = frozenset(self._methods)
        self.with_decimals: Collection[str] = ()
        """The methods with a ``Decimal`` in their parameters, whose numbers must keep all digits."""
        self.has_on_activate = hasattr(actor_class, "on_activate")
        self.has_on_deactivate = hasattr(actor_class, "on_deactivate")
        self.reentrant = marks_of(actor_class).reentrant
        if not self._methods:
            raise ConfigurationError(f"the actor type {name!r} has no public async method")

    def lacks(self, method: str) -> str:
        """Return the error message for an unknown method, with the list of known ones."""
        return f"there is no method {quoted(method, 200)}; {self.name} has {', '.join(sorted(self._methods))}"

    def bind(self, method: str, arguments: str, *, wrapped: bool = False) -> tuple[tuple[Any, ...], Mapping[str, Any]]:
        """Parse and validate an invocation's arguments, and return the positional and the named ones.

        Raises :class:`InvocationFailed` for an unknown method, invalid JSON, or arguments that do not fit.
        """
        found = self._methods.get(method)
        if found is None:
            raise self._refusal(method, self.lacks(method))
        try:
            given = read_json(arguments, keep_digits=method in self.with_decimals) if arguments else []
            if wrapped:
                given = unwrap(given)
        except ValueError as error:
            raise self._refusal(method, f"the actor method's arguments are not JSON: {error}") from None
        if isinstance(given, dict):
            positional, named = [], given
        elif isinstance(given, list):
            positional, named = given, {}
        else:
            raise self._refusal(method, "the actor method's arguments must be a JSON object or array")
        try:
            # Check before calling: a TypeError from the call itself could come from inside the method.
            found.check(positional, named)
        except TypeError as error:
            raise self._refusal(method, f"the arguments do not fit the method's signature: {error}") from None
        return tuple(positional), named

    def _refusal(self, method: str, reason: str) -> InvocationFailed:
        return InvocationFailed(reason, actor_type=self.name, method=method)

    def __repr__(self) -> str:
        return f"<ActorType {self.name}: {', '.join(sorted(self._methods))}>"


def _methods_of(actor_class: type, local: Collection[str]) -> dict[str, MethodParameters]:
    methods = {}
    for name, member in inspect.getmembers(actor_class, inspect.isroutine):
        where = f"{actor_class.__name__}.{name}"
        raw = inspect.getattr_static(actor_class, name)
        bound = isinstance(raw, (staticmethod, classmethod))
        if name in _HOOKS and (bound or not inspect.iscoroutinefunction(member)):
            raise ConfigurationError(f"{where} is {_kind_of(raw)}; it must be 'async def {name}(self)'")
        if name.startswith("_") or name in _HOOKS or name in local or not (bound or inspect.isfunction(raw)):
            continue
        if isinstance(raw, classmethod) and not inspect.iscoroutinefunction(member):
            continue  # an alternative constructor
        if bound or not inspect.iscoroutinefunction(member):
            raise ConfigurationError(
                f"{where} is {_kind_of(raw)}, but an actor method must be 'async def {name}(self, ...)'; "
                "start its name with an underscore if it is not invoked remotely"
            )
        methods[name] = _parameters(where, member)
    return methods


def _kind_of(member: Any) -> str:
    for kind in (staticmethod, classmethod):
        if isinstance(member, kind):
            return f"a @{kind.__name__}"
    return "an async generator" if inspect.isasyncgenfunction(member) else "not 'async def'"


def _parameters(where: str, member: Callable[..., Any]) -> MethodParameters:
    method = MethodParameters.of(member)
    assert method is not None  # it is an ``async def``
    try:
        method.signature.bind_partial(None)
    except TypeError:
        raise ConfigurationError(f"the actor method {where} has no parameter for self") from None
    return method
