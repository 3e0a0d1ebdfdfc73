"""The definition of an ``Actor`` class: the annotated types of its state, method arguments and results. No I/O."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property, partial
from inspect import Parameter
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar, get_args, get_origin

from orbit_net._actors.actor_type import REENTRANT, MethodParameters, is_typed, name_of
from orbit_net._actors.classes.encoding.classes import hints_of, is_message
from orbit_net._actors.classes.encoding.conversion import IGNORE_UNKNOWN, Converter, Mismatch, visiting, within
from orbit_net._actors.classes.encoding.leaves import leaves_of
from orbit_net._actors.classes.encoding.rebuilt import marking_rebuilt
from orbit_net._actors.classes.encoding.state import StateCodec
from orbit_net._actors.classes.encoding.values import Converters
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from orbit_net._actors.classes.encoding.conversion import Visitor
    from orbit_net._actors.classes.encoding.leaves import Leaves
    from orbit_net._actors.classes.encoding.state import StoredState

TRANSACTIONAL: Final = "__orbit_transactional__"
_CACHED: Final = "__orbit_schema__"


class _Conversion(NamedTuple):
    """One direction of a parameter's converter."""

    name: str
    plain: type | None
    convert: Callable[[Any], Any]


def _converted(conversions: Sequence[_Conversion], values: Sequence[Any]) -> list[Any]:
    converted = list(values)
    for index, value in enumerate(values):
        name, plain, convert = conversions[index]
        if type(value) is not plain:
            converted[index] = within(name, convert, value)
    return converted


class MethodDefinition:
    """Converts the arguments and the result of one method. Conversions raise :class:`Mismatch`.

    The options are those of :class:`Converters`.
    """

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        parameters: MethodParameters,
        *,
        exact: bool = False,
        sent: bool = False,
    ) -> None:
        self.name = name
        self._function = function
        self.parameters = parameters
        self.transactional: bool = getattr(function, TRANSACTIONAL, False)
        if self.transactional and getattr(function, REENTRANT, False):
            raise ConfigurationError(f"{function.__qualname__} cannot be both @transactional and @reentrant")
        hints, strict = hints_of(function), Converters(exact=exact, sent=sent)

        def converter(name: str, converters: Converters = strict) -> Converter:
            try:
                return converters.of(hints.get(name, Any))
            except ConfigurationError as error:
                raise ConfigurationError(f"{function.__qualname__}, annotation of {name!r}: {error}") from None

        self._placed: list[tuple[str, Converter]] = []
        self._named: dict[str, Converter] = {}
        self._more_named = Converters(exact=exact, sent=sent).of(Any)
        self._more_placed = "", self._more_named
        self._defaults: dict[str, Any] = {}
        for parameter in list(parameters.signature.parameters.values())[1:]:
            name = parameter.name
            if parameter.kind is Parameter.VAR_POSITIONAL:
                self._more_placed = name, converter(name)
            elif parameter.kind is Parameter.VAR_KEYWORD:
                self._more_named = converter(name)
            else:
                self._named[name] = converter(name)
                if parameter.default is not parameter.empty:
                    self._defaults[name] = parameter.default
                if parameter.kind is not Parameter.KEYWORD_ONLY:
                    self._placed.append((name, self._named[name]))
        self.positional_names = [name for name, _ in self._placed]
        self.plain_types = [one.plain for _, one in self._placed]
        """Positional arguments of exactly these types are their own JSON values."""
        self._encoders = [_Conversion(name, one.plain, one.encode) for name, one in self._placed]
        self._decoders = [_Conversion(name, one.plain, one.decode) for name, one in self._placed]
        self.takes_any = strict.is_unbounded
        """Whether the JSON value of an argument may be, or refer to, an object of the sender."""
        self.has_defaults = bool(self._defaults)
        self.has_classes = strict.has_classes
        """Whether an argument has a class, which may gain fields."""
        self.has_decimals = strict.has_decimals
        results = Converters(sent=sent)
        self._encode_result, self._decode_result, self.plain_result, *_ = converter("return", results)
        self.returns_classes = results.has_classes
        self.returns_any = results.is_unbounded
        self.tags_of_untagged = "null" if self.has_classes or self.returns_classes else ""
        """The ``tags`` in the header of a proxy's call whose arguments have none."""

    @cached_property
    def sent(self) -> MethodDefinition:
        """The same method for the values that a proxy sends and receives, which must arrive as they are."""
        return MethodDefinition(self.name, self._function, self.parameters, sent=True)

    @cached_property
    def exact(self) -> MethodDefinition:
        """The same method for arguments that are saved, which must keep their values and types."""
        return MethodDefinition(self.name, self._function, self.parameters, exact=True)

    def encode_result(self, value: Any) -> Any:
        """Convert a result to a JSON value."""
        return within("result", self._encode_result, value)

    def decode_result(self, value: Any, keeper: Callable[[], Visitor]) -> Any:
        """Convert the JSON of a result. A newer node may return more fields, which go to ``keeper()``."""
        if type(value) is self.plain_result:
            return value
        try:
            return within("result", self._decode_result, value)
        except Mismatch:
            with suppress(Mismatch):  # an unknown value of a protobuf enum cannot be kept, but the call has run
                return visiting(keeper(), within, "result", self._decode_result, value)
            return visiting(IGNORE_UNKNOWN, within, "result", self._decode_result, value)

    def defaults(self) -> dict[str, Any]:
        """Return the JSON of the parameters' default values."""
        found = {}
        for name, default in self._defaults.items():
            with suppress(Mismatch):  # such as None for an int
                found[name] = self._named[name].encode(default)
        return found

    def encode(self, positional: Sequence[Any], named: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Convert arguments that fit the signature to JSON values."""
        if named or len(positional) > len(self._encoders):
            return self._convert(0, positional, named)
        return _converted(self._encoders, positional), {}

    def decode(self, positional: Sequence[Any], named: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Convert JSON values that fit the signature to arguments."""
        if named or len(positional) > len(self._decoders):
            return self._convert(1, positional, named)
        return _converted(self._decoders, positional), {}

    def _convert(
        self, direction: int, positional: Sequence[Any], named: Mapping[str, Any]
    ) -> tuple[list[Any], dict[str, Any]]:
        placed = []
        for index, value in enumerate(positional):
            name, converter = self._placed[index] if index < len(self._placed) else self._more_placed
            placed.append(value if type(value) is converter.plain else within(name, converter[:2][direction], value))
        if not named:
            return placed, {}
        more = self._more_named
        return placed, {
            name: within(name, self._named.get(name, more)[:2][direction], one) for name, one in named.items()
        }


class GapCheck(NamedTuple):
    """Stops the records in which the upgrade steps have left a replaced field behind. The schema check supplies it.

    Attributes:
        version: The version that has the field.
        is_unconverted: Judges a record by its values in that version, and those after the last step.
        message: The error for such a record.
    """

    version: int
    is_unconverted: Callable[[Leaves, Leaves], bool]
    message: str


class ActorDefinition:
    """The state and methods of one class. Raises :class:`ConfigurationError` for an unsupported state type."""

    def __init__(self, actor_class: Any) -> None:
        self.actor_class = actor_class
        kind = state_type_of(actor_class)
        self.name = name_of(actor_class)
        self.stateful = kind is not None
        self.version: int = actor_class.schema_version
        self.gaps: Sequence[GapCheck] = ()
        """A check for each field that a step must convert. They depend on the store, so set them on a copy."""
        self.newer_fields: Mapping[str, Collection[str]] = {}
        """The stored fields that newer code has added, by class. They depend on the store too."""
        self._methods: dict[str, MethodDefinition] = {}
        name = actor_class.__name__
        if type(self.version) is not int or self.version < 1:
            raise ConfigurationError(f"{name}.schema_version is {self.version!r}; it must be a positive integer")
        self._steps = _steps_of(actor_class, self.version)
        if self.stateful and not (is_message(kind) or (isinstance(kind, type) and dataclasses.is_dataclass(kind))):
            raise ConfigurationError(f"the state of {name} is {kind!r}; it must be a dataclass or a protobuf message")
        try:
            self.state = StateCodec(kind or type(None), name)
        except (ConfigurationError, Mismatch) as error:
            raise ConfigurationError(f"the state of {name}: {error}") from None
        except TypeError as error:
            raise ConfigurationError(f"the state of {name} needs a default for each field: {error}") from None

    @classmethod
    def of(cls, actor_class: type) -> ActorDefinition:
        """Return the definition of a class, which is cached on the class."""
        definition: ActorDefinition | None = vars(actor_class).get(_CACHED)
        if definition is None:
            definition = cls(actor_class)
            setattr(actor_class, _CACHED, definition)
        return definition

    def method(self, name: str) -> MethodDefinition:
        """Return the definition of an async method, public or not. Raises :class:`ConfigurationError`."""
        found = self._methods.get(name)
        if found is None:
            function = inspect.getattr_static(self.actor_class, name, None)
            parameters = MethodParameters.of(function)
            if function is None or parameters is None:
                raise ConfigurationError(f"{self.actor_class.__name__} has no async method {name!r}")
            found = self._methods[name] = MethodDefinition(name, function, parameters)
        return found

    def upgraded(self, data: Any, version: int) -> StoredState:
        """Return stored state as text of the current schema. Raises :class:`Mismatch`, or an upgrade step's error."""
        return self.state.completed(self.upgraded_json(data, version))

    def upgraded_json(self, data: Any, version: int) -> Any:
        """Return the JSON of a state after each upgrade step from ``version``. Raises as :meth:`upgraded`."""
        if version > self.version:
            raise Mismatch(f"it has schema version {version}, and this node's class has only {self.version}")
        return marking_rebuilt(partial(self._upgrade, version), data) if version < self.version else data

    def _upgrade(self, first: int, data: Any) -> Any:
        checks = []
        for version in range(first, self.version):
            checks += [(gap, leaves_of(data)) for gap in self.gaps if gap.version == version]
            data = self.upgrade_step(data, version)
        for gap, before in checks:
            if gap.is_unconverted(before, leaves_of(data)):
                raise Mismatch(gap.message)
        return data

    def upgrade_step(self, data: Any, version: int) -> Any:
        """Convert the JSON of a state from ``version`` to the next one."""
        step = self._steps.get(version)
        if step is None:
            raise Mismatch(f"upgrade_steps has retired version {version}; restore its function")
        upgraded = step(data)
        if upgraded is None and data is not None:
            raise Mismatch(f"upgrade_steps[{version}] returned None; it must return the data")
        if upgraded is not data and isinstance(upgraded, dict) and isinstance(data, dict):
            # A step that pops a field means to reset it, and one that drops nulls loses nothing.
            left_out = [name for name, value in data.items() if value is not None and name not in upgraded]
            omitted = self.state.fields_among(left_out)
            if omitted:
                raise Mismatch(
                    f"upgrade_steps[{version}] returned a new dict without {', '.join(omitted)}, which would become "
                    "defaults; return all fields, or pop those that you mean to reset"
                )
        return upgraded


def _steps_of(actor_class: Any, current: int) -> Mapping[int, Callable[[Any], Any] | None]:
    """Return the upgrade steps of a class. Raises :class:`ConfigurationError` unless each earlier version has one."""
    name, steps = actor_class.__name__, actor_class.upgrade_steps
    if not isinstance(steps, Mapping):
        raise ConfigurationError(f"{name}.upgrade_steps must map versions to functions, as in {{1: function}}")
    for version, step in steps.items():
        if type(version) is not int or not 1 <= version < current:
            raise ConfigurationError(
                f"{name}.upgrade_steps[{version!r}] would never run: its key is the version to convert from, "
                f"and must be below schema_version, which is {current}"
            )
        if step is not None and (not callable(step) or inspect.iscoroutinefunction(step)):
            raise ConfigurationError(f"{name}.upgrade_steps[{version}] must be a plain function of the data, or None")
    for version in reversed(range(1, current)):
        if version not in steps:
            raise ConfigurationError(
                f"{name}.upgrade_steps has no step from version {version} to {version + 1}: add a function that "
                "returns the data, converted if necessary, or None if no actor is stored in that version any more"
            )
        if steps[version] is None:
            break
    return dict(steps)


def state_type_of(actor_class: type) -> Any:
    """Return the ``State`` of an :class:`Actor` subclass, through generic base classes; None if it has none."""
    for base in vars(actor_class).get("__orig_bases__", actor_class.__bases__):
        origin: Any = get_origin(base) or base
        if isinstance(origin, type) and is_typed(origin):
            is_root = not any(map(is_typed, origin.__bases__))
            parameters: Any = getattr(origin, "__parameters__", ())
            found = parameters[0] if is_root else state_type_of(origin)
            if isinstance(found, TypeVar):
                found = dict(zip(parameters, get_args(base), strict=False)).get(found)
            if found not in (None, type(None)):
                return found
    return None


def is_durable(actor_class: type) -> bool:
    """Return whether a class needs a state store: it is an :class:`Actor` with state or with transactions."""
    return is_typed(actor_class) and (
        state_type_of(actor_class) is not None
        or any(getattr(one, TRANSACTIONAL, False) for base in actor_class.__mro__ for one in vars(base).values())
    )
