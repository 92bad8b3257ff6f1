"""The instruments of OpenTelemetry's messaging conventions."""

import sys
from functools import cache
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from opentelemetry.metrics import Counter, Histogram, Meter, MeterProvider

DURATION_BUCKETS = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)


class Instruments(NamedTuple):
    sent: Counter
    consumed: Counter
    operation_duration: Histogram
    process_duration: Histogram


def instruments() -> Instruments | None:
    """Returns None unless the application has imported OpenTelemetry and registered a meter provider."""
    module = sys.modules.get("opentelemetry.metrics")
    get_provider = module and getattr(module, "get_meter_provider", None)  # it is missing during the import
    return instruments_of(get_provider()) if get_provider else None


@cache
def instruments_of(provider: MeterProvider) -> Instruments | None:
    if type(provider).__module__.startswith("opentelemetry.metrics"):  # the API's placeholders record nothing
        return None
    meter = provider.get_meter("spillway")
    return Instruments(
        meter.create_counter("messaging.client.sent.messages", "{message}", "Messages that producers tried to send."),
        meter.create_counter("messaging.client.consumed.messages", "{message}", "Messages that consumers received."),
        duration_histogram(meter, "messaging.client.operation.duration", "Duration of a messaging operation."),
        duration_histogram(meter, "messaging.process.duration", "Duration of a handler."),
    )


def duration_histogram(meter: Meter, name: str, description: str) -> Histogram:
    try:
        return meter.create_histogram(name, "s", description, explicit_bucket_boundaries_advisory=DURATION_BUCKETS)
    except TypeError:  # OpenTelemetry before 1.30
        return meter.create_histogram(name, "s", description)
