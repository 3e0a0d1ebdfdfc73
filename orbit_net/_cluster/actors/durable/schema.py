"""The schema of an ``Actor`` class: the annotated types of its state, method arguments and results. No I/O."""

from __future__ import annotations

import dataclasses
import inspect
import json
from hashlib import blake2b
from inspect import Parameter
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_json
from orbit_net._cluster.actors.actor_type import REENTRANT, MethodParameters
from orbit_net._cluster.actors.durable.actor import TRANSACTIONAL, state_type_of
from orbit_net._cluster.actors.durable.values import (
    Converter,
    Converters,
    Mismatch,
    hints_of,
    is_message,
    stored_json,
    within,
)
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from orbit_net._cluster.actors.durable.actor import Actor

_CACHED: Final = "__orbit_schema__"


class MethodSchema:
    """Converts the arguments and the result of one method. Conversions raise :class:`Mismatch`."""

    def __init__(self, function: Callable[..., Any], parameters: MethodParameters) -> None:
        self.parameters = parameters
        self.transactional: bool = getattr(function, TRANSACTIONAL, False)
        if self.transactional and getattr(function, REENTRANT, False):
            raise ConfigurationError(f"{function.__qualname__} cannot be both @transactional and @reentrant")
        hints, strict = hints_of(function), Converters()

        def converter(name: str, converters: Converters = strict) -> Converter:
            try:
                return converters.of(hints.get(name, Any))
            except ConfigurationError as error:
                raise ConfigurationError(f"{function.__qualname__}, annotation of {name!r}: {error}") from None

        self._placed: list[tuple[str, Converter]] = []
        self._named: dict[str, Converter] = {}
        self._more_placed = "", strict.of(Any)
        self._more_named = strict.of(Any)
        for parameter in list(parameters.signature.parameters.values())[1:]:
            name = parameter.name
            if parameter.kind is Parameter.VAR_POSITIONAL:
                self._more_placed = name, converter(name)
            elif parameter.kind is Parameter.VAR_KEYWORD:
                self._more_named = converter(name)
            else:
                self._named[name] = converter(name)
                if parameter.kind is not Parameter.KEYWORD_ONLY:
                    self._placed.append((name, self._named[name]))
        self.result = converter("return", Converters(lenient=True))  # a newer node may return more fields

    def encode(self, positional: Sequence[Any], named: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Convert arguments that fit the signature to JSON values."""
        return self._convert(0, positional, named)

    def decode(self, positional: Sequence[Any], named: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Convert JSON values that fit the signature to arguments."""
        return self._convert(1, positional, named)

    def _convert(
        self, direction: int, positional: Sequence[Any], named: Mapping[str, Any]
    ) -> tuple[list[Any], dict[str, Any]]:
        placed = []
        for index, value in enumerate(positional):
            name, converter = self._placed[index] if index < len(self._placed) else self._more_placed
            placed.append(within(name, converter[direction], value))
        if not named:
            return placed, {}
        more = self._more_named
        return placed, {name: within(name, self._named.get(name, more)[direction], one) for name, one in named.items()}

    def fingerprint(self, method: str, positional: Sequence[Any], named: Mapping[str, Any]) -> str:
        """Return a digest of a call that does not depend on whether its arguments are positional or named."""
        placed, given = self.encode(positional, named)
        given.update(zip((name for name, _ in self._placed), placed, strict=False))
        text = json.dumps([method, given, placed[len(self._placed) :]], sort_keys=True)
        return blake2b(text.encode(), digest_size=8).hexdigest()


class Schema:
    """The state and methods of one class. Raises :class:`ConfigurationError` for an unsupported state type."""

    def __init__(self, actor_class: type[Actor[Any]]) -> None:
        self.actor_class = actor_class
        self.state_type = kind = state_type_of(actor_class)
        self.stateful = kind is not None
        self.version = actor_class.schema_version
        self._methods: dict[str, MethodSchema] = {}
        name = actor_class.__name__
        if type(self.version) is not int or self.version < 1:
            raise ConfigurationError(f"{name}.schema_version is {self.version!r}; it must be a positive integer")
        if self.stateful and not (is_message(kind) or (isinstance(kind, type) and dataclasses.is_dataclass(kind))):
            raise ConfigurationError(f"the state of {name} is {kind!r}; it must be a dataclass or a protobuf message")
        try:
            self._state = Converters().of(kind)
            if self.stateful:
                self.write_state(kind())
        except (ConfigurationError, Mismatch) as error:
            raise ConfigurationError(f"the state of {name}: {error}") from None
        except TypeError as error:
            raise ConfigurationError(f"the state of {name} needs a default for each field: {error}") from None

    @classmethod
    def of(cls, actor_class: type[Actor[Any]]) -> Schema:
        """Return the schema of a class, which is cached on the class."""
        schema: Schema | None = vars(actor_class).get(_CACHED)
        if schema is None:
            schema = cls(actor_class)
            setattr(actor_class, _CACHED, schema)
        return schema

    def method(self, name: str) -> MethodSchema:
        """Return the schema of an async method, public or not. Raises :class:`ConfigurationError`."""
        found = self._methods.get(name)
        if found is None:
            function = inspect.getattr_static(self.actor_class, name, None)
            parameters = MethodParameters.of(function)
            if function is None or parameters is None:
                raise ConfigurationError(f"{self.actor_class.__name__} has no async method {name!r}")
            found = self._methods[name] = MethodSchema(function, parameters)
        return found

    def write_state(self, state: Any) -> str:
        """Return a state as JSON text. Raises :class:`Mismatch`."""
        return stored_json(within("state", self._state.encode, state))

    def read_state(self, text: str) -> Any:
        """Return a new state object from the text of :meth:`write_state`."""
        return within("state", self._state.decode, read_json(text))

    def upgraded(self, data: Any, version: int) -> str:
        """Return stored state as text of the current schema. Raises :class:`Mismatch`, or the upgrade hook's error."""
        if version > self.version:
            raise Mismatch(f"it has schema version {version}, and this node's class has only {self.version}")
        for step in range(version, self.version):
            data = self.actor_class.upgrade_state(data, step)
        return self.write_state(within("state", self._state.decode, data))
