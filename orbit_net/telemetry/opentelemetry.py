"""OpenTelemetry traces and metrics. Needs the extra ``otel`` (the API); the application configures the SDK."""

from orbit_net._base.extras import install_command

try:
    from orbit_net.telemetry.measurements import Measurements
    from orbit_net.telemetry.traces import Traces
except ModuleNotFoundError as error:
    text = f"{error.name} is missing: {install_command('otel')}"
    raise ModuleNotFoundError(text, name=error.name) from None

__all__ = ["Measurements", "Traces"]
