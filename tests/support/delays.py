"""Retry backoff delays under the test's control."""

from support.settle import until

__all__ = ["Delays", "retrying"]


class Delays:
    """Replaces the retry timer of ``channel``. ``asked`` lists the requested delays in seconds."""

    def __init__(self, channel):
        self.asked = []
        self._retries = channel.retries
        self._add = channel.retries.add
        channel.retries.add = self._ask

    def _ask(self, call, seconds):
        self.asked.append(seconds)
        self._add(call, 3600)

    @property
    def waiting(self):
        """How many calls wait for their next attempt."""
        return len(self._retries._delays)

    async def end(self, number=1):
        """Wait until ``number`` calls are in backoff, then release them."""
        await until(lambda: self.waiting == number)
        for call in list(self._retries._delays):
            self._retries._timers.cancel(self._retries._delays[call])
            self._retries.due(call)


def retrying(**changes):
    """Return a service config that tries every method of the echo service again, four attempts on UNAVAILABLE."""
    policy = {
        "maxAttempts": 4,
        "initialBackoff": "0.1s",
        "maxBackoff": "1s",
        "backoffMultiplier": 2,
        "retryableStatusCodes": ["UNAVAILABLE"],
    }
    method = {key: value for key, value in changes.items() if key in ("timeout", "waitForReady")}
    whole = {key: value for key, value in changes.items() if key == "retryThrottling"}
    policy |= {key: value for key, value in changes.items() if key not in method and key not in whole}
    return {"methodConfig": [{"name": [{"service": "test.Echo"}], "retryPolicy": policy, **method}], **whole}
