"""A complete cluster node (:class:`OrbitNode`) and its configuration."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net._cluster.node.config import NodeConfig
    from orbit_net._cluster.node.config_errors import (
        ConfigIssue,
        ConfigurationMistake,
        ConfigurationMistakes,
        ConfigValidationError,
    )
    from orbit_net._cluster.node.orbit_node import OrbitNode, current_node
    from orbit_net._cluster.node.sections import (
        DirectorySettings,
        DrainLimits,
        NodeSettings,
        SecuritySettings,
        StateSettings,
        TelemetrySettings,
    )
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._cluster.node.config": ["NodeConfig"],
            "orbit_net._cluster.node.config_errors": [
                "ConfigIssue",
                "ConfigValidationError",
                "ConfigurationMistakes",
                "ConfigurationMistake",
            ],
            "orbit_net._cluster.node.orbit_node": ["OrbitNode", "current_node"],
            "orbit_net._cluster.node.sections": [
                "DirectorySettings",
                "DrainLimits",
                "NodeSettings",
                "SecuritySettings",
                "StateSettings",
                "TelemetrySettings",
            ],
        },
    )

__all__ = [
    "ConfigIssue",
    "ConfigValidationError",
    "ConfigurationMistake",
    "ConfigurationMistakes",
    "DirectorySettings",
    "DrainLimits",
    "NodeConfig",
    "NodeSettings",
    "OrbitNode",
    "SecuritySettings",
    "StateSettings",
    "TelemetrySettings",
    "current_node",
]

__path__: list[str] = []  # so that Python looks for moved submodules
