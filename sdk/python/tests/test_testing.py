"""spillway.testing, which needs no server."""

import asyncio
import threading
import unittest
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta

from spillway import AsyncHandler, DeadLetter, Handler, Message, Postpone, Retry
from spillway.testing import Outcome, arun_handler, cancel_job, make_message, run_handler
from timing import hang, next_tick


def raising(error: BaseException) -> list[Callable[[Message], object]]:
    def threaded(_: Message) -> None:
        raise error

    async def native(_: Message) -> None:
        await next_tick()
        raise error

    return [threaded, native]


class MakeMessage(unittest.TestCase):
    def test_fields(self) -> None:
        at = datetime(2030, 1, 2, tzinfo=UTC)
        message = make_message(json={"on": date(2030, 1, 2)}, key="k", headers={"a": "b"}, attempt=3, created_at=at)
        self.assertEqual(message.json(), {"on": "2030-01-02"})
        self.assertEqual((message.key, message.headers, message.attempt), (b"k", {"a": "b"}, 3))
        self.assertEqual(message.created_at, at)
        self.assertFalse(message.cancelled.is_set())

    def test_job_id_is_the_id_unless_there_is_another(self) -> None:
        plain, delayed = make_message(id="m"), make_message(id="m", job_id="j")
        self.assertEqual((plain.job_id, delayed.id, delayed.job_id), ("m", "m", "j"))
        self.assertEqual(make_message(headers=delayed.headers).job_id, "j")
        self.assertEqual(repr(delayed), "Message(id='m', job_id='j', size=0, attempt=1)")

    def test_bodies(self) -> None:
        messages = [make_message(), make_message("é"), make_message(b"\xff"), make_message(json=None)]
        self.assertEqual([m.open().read() for m in messages], [b"", "é".encode(), b"\xff", b"null"])
        self.assertEqual([m.size for m in messages], [0, 2, 1, 4])

    def test_wrong_arguments(self) -> None:
        for arguments in [
            {"body": {"a": 1}},
            {"body": "a", "json": 1},
            {"key": 1},
            {"job_id": 1},
            {"headers": {"a": 1}},
        ]:
            with self.subTest(arguments), self.assertRaises(TypeError):
                make_message(**arguments)
        with self.assertRaises(ValueError):
            make_message(attempt=0)


class RunHandler(unittest.TestCase):
    def test_ack_in_the_calling_thread(self) -> None:
        threads = []
        outcome = run_handler(lambda _: threads.append(threading.current_thread()), make_message())
        self.assertEqual((outcome, threads), (Outcome("ack"), [threading.current_thread()]))

    def test_outcomes_of_the_third_attempt(self) -> None:
        cases = [
            (KeyError("k"), {}, ("retry", 4, "KeyError: 'k'")),
            (OSError(), {"backoff": [5, 60]}, ("retry", 60, "OSError")),
            (OSError(), {"backoff": [1, 2, 3, 4]}, ("retry", 3, "OSError")),
            (OSError(), {"default_backoff": False}, ("retry", 0, "OSError")),
            (OSError(), {"max_deliveries": 4}, ("retry", 4, "OSError")),
            (OSError(), {"max_deliveries": 3}, ("dead_letter", None, "OSError")),
            (Retry(7), {"backoff": [5]}, ("retry", 7, "Retry: 7")),
            (Retry(7), {"max_deliveries": 3}, ("dead_letter", None, "Retry: 7")),
            (DeadLetter("bad"), {}, ("dead_letter", None, "bad")),
            (DeadLetter("bad"), {"has_dead_letter_topic": False}, ("retry", 4, "bad")),
            (Postpone(timedelta(minutes=1)), {"max_deliveries": 3}, ("postpone", 60, None)),
            (Postpone(-1), {}, ("postpone", 0, None)),
            (ExceptionGroup("", [Postpone(5)]), {}, ("postpone", 5, None)),
            (ExceptionGroup("", [Postpone(5), Retry(7)]), {}, ("retry", 7, "Retry: 7")),
        ]
        for error, options, expected in cases:
            for handler in raising(error):
                with self.subTest(error=error, options=options, handler=handler.__name__):
                    outcome = run_handler(handler, make_message(attempt=3), **options)
                    self.assertEqual(outcome, Outcome(*expected, error))

    def test_handler_knows_its_last_attempt(self) -> None:
        def threaded(message: Message) -> None:
            raise OSError(message.last_attempt)

        async def native(message: Message) -> None:
            threaded(message)

        third = make_message(attempt=3)
        cases = [
            (third, {"max_deliveries": 3}, ("dead_letter", "OSError: True")),
            (third, {"max_deliveries": 4}, ("retry", "OSError: False")),
            (third, {"max_deliveries": 3, "has_dead_letter_topic": False}, ("retry", "OSError: False")),
            (make_message(last_attempt=True), {}, ("dead_letter", "OSError: True")),
        ]
        for message, options, expected in cases:
            for handler in (threaded, native):
                outcome = run_handler(handler, message, **options)
                self.assertEqual((outcome.action, outcome.reason), expected)

    def test_middleware_runs_outermost_first(self) -> None:
        def postpone(message: Message, call_next: Handler) -> None:
            try:
                call_next(message)
            except KeyError:
                raise Postpone(3) from None

        def replace(_: Message, call_next: Handler) -> None:
            call_next(make_message(json={}))

        outcome = run_handler(lambda m: m.json()["a"], make_message("not JSON"), middleware=[postpone, replace])
        self.assertEqual((outcome.action, outcome.delay), ("postpone", 3))

    def test_progress_and_result(self) -> None:
        def resume(message: Message) -> object:
            for page in range(message.last_progress["page"], 3):
                message.progress({"page": page + 1})
            return {"pages": 3}

        outcome = run_handler(resume, make_message(last_progress={"page": 1}), job_queue=True)
        self.assertEqual((outcome.progress, outcome.result.body), (({"page": 2}, {"page": 3}), b'{"pages":3}'))

    def test_job_queue_has_its_defaults_and_fails_a_value_that_cannot_be_a_result(self) -> None:
        handler, _ = raising(OSError())
        outcomes = [run_handler(handler, make_message(attempt=attempt), job_queue=True) for attempt in (3, 5)]
        self.assertEqual([(o.action, o.delay) for o in outcomes], [("retry", 30), ("dead_letter", None)])
        self.assertEqual(run_handler(lambda _: object(), make_message(), job_queue=True).action, "dead_letter")
        with self.assertLogs("spillway"):
            self.assertEqual(run_handler(lambda _: object(), make_message(), has_result_topic=True), Outcome("ack"))

    def test_cancelled_job_has_no_result(self) -> None:
        def threaded(message: Message) -> str:
            threading.Thread(target=cancel_job, args=(message,)).start()
            self.assertTrue(message.cancelled.wait(60) and message.job_cancelled)
            return "discarded"

        async def native(message: Message) -> None:
            threading.Thread(target=cancel_job, args=(message,)).start()
            await hang()

        self.assertEqual(run_handler(threaded, make_message()), Outcome("cancelled"))
        outcome = run_handler(native, make_message())
        self.assertEqual((outcome.action, type(outcome.error)), ("cancelled", asyncio.CancelledError))

    def test_mistakes_are_raised(self) -> None:
        def generator(_: Message) -> Iterator[None]:
            yield

        with self.assertRaisesRegex(TypeError, "instead of doing its work"):
            run_handler(generator, make_message())
        with self.assertRaisesRegex(TypeError, "no option 'max_attempts'"):
            run_handler(print, make_message(), max_attempts=1)
        for name, value in [
            ("backoff", "1s,10s"),
            ("backoff", ["1s"]),
            ("backoff", 10),
            ("max_deliveries", "3"),
            ("has_dead_letter_topic", "false"),
            ("default_backoff", "1s"),
        ]:
            with self.subTest(name, value=value), self.assertRaisesRegex(TypeError, f"{name} must be"):
                run_handler(print, make_message(), **{name: value})
        for delay in ["soon", None, float("nan")]:
            with self.subTest(delay), self.assertRaisesRegex((TypeError, ValueError), "the delay of Postpone"):
                Postpone(delay)


class RunAsyncHandler(unittest.IsolatedAsyncioTestCase):
    async def test_middleware(self) -> None:
        async def ignore(message: Message, call_next: AsyncHandler) -> None:
            with self.assertRaises(KeyError):
                await call_next(message)

        async def forget_to_await(message: Message, call_next: AsyncHandler) -> None:
            call_next(message)

        _, handler = raising(KeyError())
        self.assertEqual(await arun_handler(handler, make_message(), middleware=[ignore]), Outcome("ack"))
        with self.assertRaisesRegex(TypeError, "await next"):
            await arun_handler(handler, make_message(), middleware=[forget_to_await])

    async def test_timeout_of_the_test_is_not_an_outcome(self) -> None:
        with self.assertRaises(TimeoutError):
            async with asyncio.timeout(0):  # noqa: TID251 - it has to expire
                await arun_handler(lambda _: hang(), make_message())
