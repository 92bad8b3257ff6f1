"""The stack traces that dead letters keep, in both flavors."""

from spillway import DeadLetter, Message
from support import both_flavors


class StackTraces:
    async def trace_after(self, error: Exception, **options: object) -> str | None:
        """Fails the only delivery of a message, and returns the trace of its dead letter."""

        async def charge(_: Message) -> None:
            raise error from KeyError("email")

        dead = f"{self.topic}.dead"
        await self.admin.create_topic(dead)
        await self.fill("a", max_deliveries=1, dead_letter_topic=dead)
        with self.assertLogs("spillway"):
            await self.consume(charge, **options)
        await self.admin.call("POST", f"/v1/topics/{dead}/seal")
        [letter] = await self.read_all(dead)
        return letter.headers.get("spillway-dead-letter-stack-trace")

    async def test_traceback_and_cause(self) -> None:
        trace = await self.trace_after(DeadLetter("hopeless"))
        self.assertRegex(trace, r"(?s)^KeyError: 'email'\n.*in charge\n.*DeadLetter: hopeless$")

    async def test_begins_outside_the_sdk(self) -> None:
        trace = await self.trace_after(ValueError("bad"))
        self.assertRegex(trace, r'most recent call last\):\n  File "[^"]*(support|test_stack_traces)\.py"')

    async def test_long_message(self) -> None:
        trace = await self.trace_after(ValueError("\ud800" + "€" * 5000 + "last"))
        self.assertRegex(trace, r"(?s)in charge\n.*ValueError: \?€+\n\[truncated\]\n€+last$")

    async def test_turned_off(self) -> None:
        self.assertIsNone(await self.trace_after(ValueError(), stack_traces=False))


ThreadedStackTraces, AsyncStackTraces = both_flavors(StackTraces)
