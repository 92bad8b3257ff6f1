"""The requests of progress and of checks for cancellations, with a scripted server and a clock that the test moves."""

import json
import unittest
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from spillway._api.base import Call
from spillway._handling.deliveries import Delivery
from spillway._handling.progress import Reporter
from spillway._values.encoding import encode_request
from spillway.errors import new_error
from spillway.testing import make_message

SERVER, LAMBDA = frozenset({"jobs", "cancel-poll"}), frozenset({"jobs"})


class Paused(Exception):
    """The reporter's loop would wait beyond the time that the test has chosen."""


class Reports(unittest.TestCase):
    def setUp(self) -> None:
        self.now = 100.0
        self.requests: list[tuple[float, Any]] = []
        self.results: dict[str, Any] = {}
        self.failures = 0
        self.enterContext(
            patch("spillway._handling.progress.time", SimpleNamespace(monotonic=lambda: self.now, sleep=id))
        )
        self.enterContext(patch("spillway._handling.progress.start_thread"))
        self.reporter = Reporter(self, "/v1/topics/t/subscriptions/workers", set())

    async def _attempt(self, call: Call) -> tuple[Any, None]:
        self.requests.append((self.now - 100, call.body))
        if self.failures:
            self.failures -= 1
            raise new_error("unavailable", "injected", retryable=True)
        return {"results": [self.results.get(receipt, {"ok": True}) for receipt in call.body["receipts"]]}, None

    def hold(self, receipt: str, features: frozenset[str] = SERVER) -> Delivery:
        delivery = Delivery({"receipt": receipt}, b"", self.now, 1e9, None, features)
        self.reporter.held.add(delivery)
        self.reporter.watch([delivery])
        return delivery

    def run_until(self, seconds: float) -> None:
        def wait(timeout: float) -> None:
            self.now += timeout
            if self.now > 100 + seconds:
                raise Paused

        with patch.object(self.reporter._wakeup, "wait", wait), patch.object(self.reporter, "_wake"):
            try:
                self.reporter._loop()
            except Paused:
                self.assertGreater(self.now, 100 + seconds)
        self.now = 100 + seconds

    def sent(self) -> list[tuple[float, str, object]]:
        """Returns the time, the receipts and the values of each request."""
        return [
            (at, "".join(sorted(r["receipts"])), r.get("check") or {p["receipt"]: p["value"] for p in r["progress"]})
            for at, r in self.requests
        ]

    def test_one_check_a_second_covers_all_jobs_once_one_has_run_for_a_second(self) -> None:
        quick = self.hold("q")
        self.run_until(0.75)
        self.reporter.held.remove(quick)
        first = self.hold("a")
        self.run_until(1.5)
        second = self.hold("b")
        self.results["a"] = {"ok": True, "cancelled": True}
        self.run_until(3)
        self.assertEqual(self.sent(), [(1.75, "ab", True), (2.75, "b", True)])
        self.assertEqual((first.job_cancelled, second.job_cancelled), (True, False))

    def test_latest_values_replace_the_checks(self) -> None:
        first, second, _ = self.hold("a"), self.hold("b"), self.hold("c")
        for step in range(6):
            self.reporter.report(first, b"%d" % step)
            if step == 1:
                self.reporter.report(second, b"7")
            self.run_until((step + 1) * 0.375)
        self.run_until(4)
        expected = [(0, "abc", {"a": 0}), (1, "abc", {"a": 2, "b": 7}), (2, "abc", {"a": 5})]
        self.assertEqual(self.sent(), [*expected, (3, "abc", True), (4, "abc", True)])

    def test_billed_requests_are_rare_and_carry_only_progress(self) -> None:
        job = self.hold("a", LAMBDA)
        self.run_until(10)
        for second in range(10, 17):
            self.reporter.report(job, b"%d" % second)
            self.run_until(second + 0.5)
            self.now = 101.0 + second
        self.run_until(60)
        self.assertEqual(self.sent(), [(10, "a", {"a": 10}), (15, "a", {"a": 15}), (20, "a", {"a": 16})])
        self.assertFalse(self.reporter._has_thread)

    def test_extension_carries_the_value_and_keeps_it_if_it_fails(self) -> None:
        job, carried = self.hold("a", LAMBDA), []
        self.reporter.report(job, b"1")
        for errors in ({job: new_error("unavailable", "injected", retryable=True)}, {}, {}):
            self.reporter.extend_with_progress([job], lambda fields, errors=errors: carried.append(fields) or errors)
        self.run_until(60)
        progress = {"progress": [{"receipt": "a", "value": 1}]}
        self.assertEqual((carried, self.requests), ([progress, progress, {}], []))

    def test_failed_value_is_repeated_unless_a_newer_one_has_come(self) -> None:
        job, self.failures = self.hold("a", LAMBDA), 2
        self.reporter.report(job, b'"secret"')
        with self.assertLogs("spillway") as logs:
            self.run_until(6)
        self.reporter.report(job, b"2")
        self.run_until(60)
        self.assertEqual([values["a"] for _, _, values in self.sent()], ["secret", "secret", 2])
        self.assertEqual((len(logs.output), "secret" in logs.output[0]), (1, False))

    def test_value_is_dropped_after_an_ack_or_a_lost_claim(self) -> None:
        acked, lost = self.hold("a", LAMBDA), self.hold("b", LAMBDA)
        self.results["b"] = {"error": {"code": "claim_lost", "message": "injected", "retryable": False}}
        self.reporter.report(acked, b"1")
        self.reporter.report(lost, b"2")
        acked.succeeded = True
        with self.assertNoLogs("spillway"):
            self.run_until(60)
        self.assertEqual(self.sent(), [(0, "b", {"b": 2})])

    def test_flush_retries_and_sends_only_its_own_jobs(self) -> None:
        released, other = self.hold("a"), self.hold("b")
        self.reporter.report(released, b"1")
        self.reporter.report(other, b"2")
        self.failures = 1
        with self.assertLogs("spillway"):
            self.reporter.flush([released])
        self.reporter.flush([released])
        self.assertEqual(self.sent(), [(0, "a", {"a": 1})] * 2)

    def test_many_values_are_split_into_requests(self) -> None:
        for number in range(2500):
            self.reporter.report(self.hold(str(number), LAMBDA), b"1")
        self.run_until(1)
        self.assertEqual([len(request["progress"]) for _, request in self.requests], [1000, 1000, 500])


class Values(unittest.TestCase):
    def test_invalid_progress_raises_at_once(self) -> None:
        message = make_message()
        for value in [None, "x" * 1023, "é" * 512, float("nan"), "\ud800"]:
            with self.subTest(ascii(value)[:9]), self.assertRaises(ValueError):
                message.progress(value)
        with self.assertRaises(TypeError):
            message.progress(object())

    def test_value_at_the_limit_is_not_escaped_beyond_it(self) -> None:
        value = "é" * 511
        make_message().progress(value)
        encoded = json.dumps(value, ensure_ascii=False).encode()
        self.assertIn(encoded, encode_request({"progress": [{"receipt": "a", "value": value}]}))
