"""Starts the alerts when they are switched on. Until then, only this module and `parts` are loaded."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from typing_extensions import override

from kybern.api.errors import Reason, StatusError
from kybern.pb.v1 import alerts_pb2, alerts_pb2_grpc
from kybern.pki import GROUP_MASTERS
from kybern.rpc.credentials import peer_identity
from kybern.rpc.errors import abort
from kybern.rpc.registration import Context
from kybern.rpc.server import RpcServer
from kybern.tasks import supervise
from master.alerts.parts import MasterParts, is_on

SERVICE_NAME = alerts_pb2.DESCRIPTOR.services_by_name["AlertSenders"].full_name


class AlertSwitch(alerts_pb2_grpc.AlertSendersServicer):
    """A master's entry point to alerting: runs the alerter while alerts are on, and answers requests at all times."""

    def __init__(self, parts: MasterParts) -> None:
        self._parts = parts
        # Gives this master's report while alerts are on.
        self._report: Callable[[], bytes] = bytes

    def serve(self, server: RpcServer) -> None:
        """Register the AlertSenders service, which other masters call, with a gRPC server that has not started yet."""
        alerts_pb2_grpc.add_AlertSendersServicer_to_server(self, server.services)

    async def run(self, synced: Callable[[], Awaitable[object]]) -> None:
        """Run the alerter whenever alerts are on, until cancelled. `synced` waits for the settings to be loaded."""
        settings = self._parts.settings
        # A local copy means that alerts were on when this master last ran. The store may never answer, so the alerter
        # starts without waiting.
        if self._parts.copy_path.exists():
            await supervise("alerts", self._run_while_on)
        await synced()
        while True:
            while not is_on(current := settings.current):
                await settings.changed(current)
            await supervise("alerts", self._run_while_on)

    async def _run_while_on(self) -> None:
        """Import and start the alerter, and run it until alerts are switched off."""
        from master.alerts import wiring  # noqa: PLC0415

        async with wiring.alerter(self._parts) as alerter:
            self._report = partial(wiring.encoded_report, alerter)
            try:
                await alerter.run()
            finally:
                self._report = bytes

    @override
    async def Describe(
        self, request: alerts_pb2.DescribeSenderRequest, context: Context
    ) -> alerts_pb2.DescribeSenderResponse:
        """Answer another master's gRPC call with this master's report for the election of the sender."""
        if GROUP_MASTERS not in peer_identity(context).groups:
            await abort(context, StatusError(403, Reason.FORBIDDEN, "only a master asks who sends the alerts"))
        return alerts_pb2.DescribeSenderResponse(report=self._report())

    async def listing(self) -> bytes:
        """Return the alerts and the pending findings as JSON, for `kybern alert list`."""
        from master.alerts import pages  # noqa: PLC0415

        return await pages.listing(self._parts)

    async def probe(self) -> bytes:
        """Send a test message to every receiver and return the results as JSON, for `kybern alert test`."""
        from master.alerts import pages  # noqa: PLC0415

        return await pages.probe(self._parts)
