"""Names message classes in errors."""


def distinct_names(expected: type, given: type) -> tuple[str, str]:
    """Return the names of two classes for an error: with their modules, if they have the same name."""
    if expected.__name__ != given.__name__:
        return expected.__name__, given.__name__
    return f"{expected.__module__}.{expected.__qualname__}", f"{given.__module__}.{given.__qualname__}"


def mismatch(expected: type, message: object) -> tuple[str, str]:
    """Describe the expected class and the value that is no instance of it, for a ``MessageTypeError``."""
    wanted, given = distinct_names(expected, type(message))
    if isinstance(message, type):
        given += f": pass an instance, {message.__name__}(...), and not the class"
    return wanted, given
