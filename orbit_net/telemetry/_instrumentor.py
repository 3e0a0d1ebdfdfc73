"""Tracing without a change of code: for ``opentelemetry-instrument``, and for a node's ``telemetry.traces``."""

import os
from importlib.metadata import entry_points

from opentelemetry.trace import ProxyTracerProvider, TracerProvider, get_tracer_provider

from orbit_net.errors import ConfigurationError
from orbit_net.telemetry._automatic import automatic


class Instrumentor:
    """The ``opentelemetry_instrumentor`` entry point. It has no base class, so that a node needs only the API.

    As with OpenTelemetry's own instrumentors, all instances are one: any can undo what another has done.
    """

    def instrumentation_dependencies(self) -> tuple[str, ...]:
        """Return the packages that must be installed: none but this one."""
        return ()

    def instrument(self, *, tracer_provider: TracerProvider | None = None, **_: object) -> None:
        """Start tracing, by default with the global tracer provider."""
        automatic.start(Instrumentor, tracer_provider)

    def uninstrument(self, **_: object) -> None:
        """Stop tracing, unless a node has ``telemetry.traces``."""
        automatic.stop(Instrumentor)


class NodeTracing:
    """The tracing of one node."""

    def start(self) -> None:
        """Start tracing."""
        automatic.start(self)

    def stop(self) -> None:
        """Stop tracing, unless another node or the instrumentor is active."""
        automatic.stop(self)


def require_provider() -> None:
    """Configure the SDK from the environment, unless there is a global tracer provider. Raises ConfigurationError."""
    configurators = entry_points(group="opentelemetry_configurator") if os.environ.get("OTEL_TRACES_EXPORTER") else ()
    for entry in configurators:
        if not _has_provider() and os.environ.get("OTEL_PYTHON_CONFIGURATOR", entry.name) == entry.name:
            try:
                entry.load()().configure()
            except RuntimeError as error:  # an exporter is not installed
                raise ConfigurationError(f"telemetry.traces failed to configure OpenTelemetry: {error}") from error
    if not _has_provider():
        raise ConfigurationError(
            "telemetry.traces needs a tracer provider: install opentelemetry-distro and set OTEL_TRACES_EXPORTER, "
            "or call set_tracer_provider() before the node is created"
        )


def _has_provider() -> bool:
    return not isinstance(get_tracer_provider(), ProxyTracerProvider)
