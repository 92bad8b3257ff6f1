"""How many messages a consumer claims, and how it polls. Callers pass in the time and do the locking."""

from collections.abc import Collection

MAX_HORIZON = 0.5
RAMP_FACTOR = 10  # the lookahead that each finished handler allows
FORGET_AFTER = 60
MEAN_WEIGHT = 1 / 32
MIN_DURATION = 1e-6  # a coarse clock measures fast handlers as 0

DEFAULT_WAIT, FLOWING_WAIT = 5, 2
FIRST_PAUSE, MAX_PAUSE = 0.25, 60
MAX_DELIVERY_INTERVAL = 31 * 86400


class ClaimSizer:
    """Estimates how many messages a consumer can start within its horizon, in addition to its free slots."""

    def __init__(self, concurrency: int, visibility_timeout: float) -> None:
        self.horizon = min(MAX_HORIZON, visibility_timeout / 8)
        # Messages that are given back have used up a rate limit, so the lookahead is at most what it allows meanwhile.
        self.delivery_interval = 0.0
        self._concurrency = concurrency
        # The peak follows a slow handler at once and recovers quickly. The mean covers a mix of fast and slow ones.
        self._peak = self._mean = 0.0
        self._finished = 0
        self._finished_at = 0.0
        self._suspended = False

    @property
    def estimate(self) -> float:
        """The expected duration of a handler."""
        return max(self._peak, self._mean, MIN_DURATION)

    def record(self, duration: float, now: float) -> None:
        """Records a handler that has just finished."""
        if now - self._finished_at > FORGET_AFTER:
            self.reset()
        self._finished += 1
        self._finished_at = now
        self._peak = duration if duration > self._peak else (self._peak + duration) / 2
        if duration <= self.horizon:
            self._suspended = False
        else:
            duration = min(duration, 4 * self.horizon)  # one long stall must not dominate the mean
        self._mean += (duration - self._mean) * MEAN_WEIGHT

    def reset(self) -> None:
        """Discards the measurements."""
        self._peak = self._mean = 0.0
        self._finished = 0

    def suspend(self) -> None:
        """Turns the lookahead off until a handler is fast again, so that messages that were given back stay free."""
        self._suspended = True

    def lookahead(self, ages: Collection[float], now: float) -> int:
        """`ages` says how long each running handler has run. A slow handler reduces only the share of its own slot."""
        if self._suspended or now - self._finished_at > FORGET_AFTER:
            return 0
        estimate = self.estimate
        rate = (self._concurrency - len(ages)) / estimate + sum(1 / max(age, estimate) for age in ages)
        if self.delivery_interval:
            rate = min(rate, 1 / self.delivery_interval)
        return min(int(rate * self.horizon), RAMP_FACTOR * self._finished)


class PollSchedule:
    """Chooses the `pause` before the next claim and its `wait`, for deployments on which a long poll costs money."""

    def __init__(self, explicit_wait: float | None) -> None:
        self._is_explicit = explicit_wait is not None
        self._backoff = 0.0
        self.wait = DEFAULT_WAIT if explicit_wait is None else explicit_wait
        self.pause = 0.0

    def record(self, announced_pause: float | None, *, empty: bool, more: bool) -> None:
        """Records the response to a claim."""
        if self._is_explicit:
            return
        if announced_pause is None or not empty:
            self.wait = DEFAULT_WAIT if announced_pause is None else min(FLOWING_WAIT, announced_pause)
            self.pause = self._backoff = 0
        elif more:
            self.wait = self.pause = 0
        else:
            self.wait = 0
            self.pause = self._backoff = min(max(FIRST_PAUSE, 2 * self._backoff), announced_pause)


def parse_pause(header: str) -> float | None:
    """Returns the value of the header Spillway-Poll-Pause, or None if it is missing or invalid."""
    return parse_seconds(header, MAX_PAUSE) or None


def parse_seconds(header: str, limit: float) -> float:
    """Returns the value of a header, or 0 if it is missing, invalid or above the limit."""
    try:
        seconds = float(header)
    except ValueError:
        return 0
    return seconds if 0 < seconds <= limit else 0
