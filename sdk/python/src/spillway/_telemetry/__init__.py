"""Spans, metrics and the trace context."""
