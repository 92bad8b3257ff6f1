"""Converting Python's times and durations to those of the API: RFC 3339 strings and seconds."""

from datetime import UTC, datetime, timedelta


def to_seconds[T](duration: T | timedelta) -> T | float:
    """Converts a timedelta, and returns any other value as it is."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def unix_time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def format_time(name: str, time: datetime) -> str:
    """Rejects a naive time, whose meaning would depend on the machine. `name` is for that error."""
    if time.utcoffset() is None:
        raise ValueError(f"{name} must have a time zone, as datetime.now(UTC) does")
    return time.astimezone(UTC).isoformat()
