"""What a handler says of the load, beside its reply."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from orbit_net._base.aio.user_errors import reraise_fatal

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.server.load import Load
    from orbit_net.proto.xds.data.orca.v3 import OrcaLoadReport


_log = logging.getLogger("orbit_net.server")


class LoadRecorder:
    """The load report in the trailers of a call (gRFC A51)."""

    _load: OrcaLoadReport | None = None
    _whole_load: Load | None = None

    if TYPE_CHECKING:

        @property
        def method(self) -> str:
            """The path of the method."""

    def record_load(
        self,
        *,
        cpu_utilization: float | None = None,
        memory_utilization: float | None = None,
        application_utilization: float | None = None,
        qps: float | None = None,
        eps: float | None = None,
        costs: Mapping[str, float] | None = None,
        utilization: Mapping[str, float] | None = None,
        named_metrics: Mapping[str, float] | None = None,
    ) -> None:
        """Tell the client in the trailers how busy the server is, and what this call cost (gRFC A51).

        Fractions in use (1 is all), calls and errors a second; ``costs`` and the other mappings have the names of the
        application. Later values replace earlier ones. Raises :class:`LocalProtocolError` for one that is negative.
        """
        values = {name: value for name, value in locals().items() if name != "self"}
        from orbit_net._rpc.server.load import OrcaLoadReport, record  # noqa: PLC0415 - few report, and it has messages

        if self._load is None:
            self._load = OrcaLoadReport()
        record(self._load, values)

    def report_load(self, whole: Load) -> None:
        """Have the report of the server complete, when the trailers are made, what this call has recorded."""
        self._whole_load = whole

    def _load_field(self) -> Field | None:
        from orbit_net._rpc.server.load import field_of_call  # noqa: PLC0415 - likewise

        try:
            return field_of_call(self._load, self._whole_load)
        except BaseException as error:  # noqa: BLE001 - the report of the server is the user's; the status must go out
            reraise_fatal(error)
            _log.exception("the load of %s cannot be reported", self.method)
            return None
