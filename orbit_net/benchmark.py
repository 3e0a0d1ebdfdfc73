"""A gRPC load generator with latency statistics: the engine of ``orbit-net bench``."""

from orbit_net._tools.benchmark.latencies import Bar, Latencies
from orbit_net._tools.benchmark.repeated_call import RepeatedCall, StreamLimits
from orbit_net._tools.benchmark.results import Results
from orbit_net._tools.benchmark.run import Run
from orbit_net._tools.benchmark.settings import LoadSettings
from orbit_net._tools.benchmark.timeline import Part, Timeline

__all__ = [
    "Bar",
    "Latencies",
    "LoadSettings",
    "Part",
    "RepeatedCall",
    "Results",
    "Run",
    "StreamLimits",
    "Timeline",
]
