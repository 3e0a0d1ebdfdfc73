"""The exception that fails a simulation."""

__all__ = ["InvariantViolation"]


class InvariantViolation(AssertionError):
    """A safety or liveness property does not hold."""
