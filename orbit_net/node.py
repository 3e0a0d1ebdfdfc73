"""A whole node: its configuration, its parts on one server, and its way into the cluster and out of it."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net._cluster.node.config import NodeConfig
    from orbit_net._cluster.node.config_errors import ConfigurationMistake, ConfigurationMistakes
    from orbit_net._cluster.node.orbit_node import OrbitNode
    from orbit_net._cluster.node.sections import (
        DirectorySettings,
        DrainLimits,
        NodeSettings,
        SecuritySettings,
        TelemetrySettings,
    )
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._cluster.node.config": ["NodeConfig"],
            "orbit_net._cluster.node.config_errors": ["ConfigurationMistakes", "ConfigurationMistake"],
            "orbit_net._cluster.node.orbit_node": ["OrbitNode"],
            "orbit_net._cluster.node.sections": [
                "DirectorySettings",
                "DrainLimits",
                "NodeSettings",
                "SecuritySettings",
                "TelemetrySettings",
            ],
        },
    )

__all__ = [
    "ConfigurationMistake",
    "ConfigurationMistakes",
    "DirectorySettings",
    "DrainLimits",
    "NodeConfig",
    "NodeSettings",
    "OrbitNode",
    "SecuritySettings",
    "TelemetrySettings",
]

__path__: list[str] = []  # so that Python looks for moved submodules
