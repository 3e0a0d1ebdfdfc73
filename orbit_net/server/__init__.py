"""The server side: services, calls and their end.

Each name is loaded when it is asked for, so that a program that only calls, or only serves, loads that side alone.
"""

from typing import TYPE_CHECKING

from orbit_net.late_names import late_names

if TYPE_CHECKING:
    from orbit_net.net import Certificate, TlsConfig, TlsMaterial
    from orbit_net.server.admission import ConnectionLimits
    from orbit_net.server.call import ServerStream, current_call
    from orbit_net.server.server import Server
    from orbit_net.server.service import Service
    from orbit_net.server.settings import ServerSettings
    from orbit_net.server.signals import stop_on_signals
    from orbit_net.server.supervisor import serve_workers
    from orbit_net.wire import FloodLimits, LifeSettings, PatienceSettings, ServerKeepaliveSettings
else:
    __getattr__, __dir__ = late_names(
        __name__,
        {
            "orbit_net.net": ["Certificate", "TlsConfig", "TlsMaterial"],
            "orbit_net.server.admission": ["ConnectionLimits"],
            "orbit_net.server.call": ["ServerStream", "current_call"],
            "orbit_net.server.server": ["Server"],
            "orbit_net.server.service": ["Service"],
            "orbit_net.server.settings": ["ServerSettings"],
            "orbit_net.server.signals": ["stop_on_signals"],
            "orbit_net.server.supervisor": ["serve_workers"],
            "orbit_net.wire": ["FloodLimits", "LifeSettings", "PatienceSettings", "ServerKeepaliveSettings"],
        },
    )

__all__ = [
    "Certificate",
    "ConnectionLimits",
    "FloodLimits",
    "LifeSettings",
    "PatienceSettings",
    "Server",
    "ServerKeepaliveSettings",
    "ServerSettings",
    "ServerStream",
    "Service",
    "TlsConfig",
    "TlsMaterial",
    "current_call",
    "serve_workers",
    "stop_on_signals",
]
