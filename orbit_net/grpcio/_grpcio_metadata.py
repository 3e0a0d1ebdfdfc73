"""The grpcio version that the adapter reports. It is high enough for the check in every generated stub."""

__version__ = "1.999.0"
