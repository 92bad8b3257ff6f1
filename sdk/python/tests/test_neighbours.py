"""The SDK together with gevent, process pools and Pydantic."""

import pickle
import traceback
import unittest

import pydantic
from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, SecretStr

from programs import ProgramTest
from spillway import DeadLetter, NotFoundError, Postpone, Result, Retry, SourceError
from spillway.errors import new_error
from spillway.testing import make_message
from support import both_flavors

PATCH = "from gevent import monkey; monkey.patch_all()"
CREATE = """
client = connect(Client)
client.get_topic(topic)
producer, bodies = Producer(client, topic), []
def handle(message):
    time.sleep(0.01)
    bodies.append(len(message.body))
    if len(bodies) == 23:
        os.kill(os.getpid(), signal.SIGTERM)
consumer = Consumer(client, topic, "s", handle, concurrency=4)
priority = PriorityConsumer(client, [Source(topic, "s")], lambda _: priority.stop())
function = LambdaHandler(lambda _: time.sleep(0.01), client=client)
consumer.stop_on_signals()
"""
USE = """
import gevent, types
sizes = [1] * 20 + [2 << 20, 40 << 20]
sends = [gevent.spawn(lambda size: producer.send(bytes(size)).result(), size) for size in sizes]
print(len({send.get()["id"] for send in sends}))
producer.flush()
consumer.run()
print(sorted(bodies) == sorted([3, *sizes]))
producer.send("last")
priority.run()
attributes = {"SpillwaySubscription": "s", "ApproximateReceiveCount": "1", "SentTimestamp": "0"}
record = {"receiptHandle": "", "body": "x", "eventSourceARN": topic, "messageAttributes": {}}
events = [{"Records": [record | {"messageId": id, "attributes": attributes}]} for id in ("0-0", "0-1")]
context = types.SimpleNamespace(get_remaining_time_in_millis=lambda: 600_000)
print([call.get()["batchItemFailures"] for call in [gevent.spawn(function, event, context) for event in events]])
"""


class Gevent(ProgramTest):
    def check(self, *steps: str, before_import: str = "") -> None:
        result = self.run_program("\n".join(["import time", *steps]), before_import=before_import)
        self.assertEqual(result.stdout.splitlines(), ["22", "True", "[[], []]"], result.stderr)

    def test_patched_before_the_import(self) -> None:
        self.check(CREATE, USE, before_import=PATCH)

    def test_patched_after_the_import(self) -> None:
        self.check(PATCH, CREATE, USE)

    def test_patched_after_the_objects_were_created(self) -> None:
        self.check(CREATE, PATCH, USE)


class ProcessPools(ProgramTest):
    def test_handler_uses_and_terminates_pools(self) -> None:
        result = self.run_program("""
            import multiprocessing, time
            from concurrent.futures import ProcessPoolExecutor
            fork, client = multiprocessing.get_context("fork"), connect(Client)
            client.create_topic(topic + ".results")
            producer = Producer(client, topic + ".results")
            def work(message):
                return "id" in producer.send(message.body).result()
            def handle(message):
                producer.send("unsent at the fork")
                with ProcessPoolExecutor(1, fork) as executor:
                    print(executor.submit(work, message).result())
                with fork.Pool(1) as pool:
                    print(pool.apply(work, [message]))
                    pool.apply_async(time.sleep, [600])
                for _ in range(10):  # the signal may arrive before the child has run at all
                    child = fork.Process(target=time.sleep, args=[600])
                    child.start(), child.terminate(), child.join()
                    assert child.exitcode == -signal.SIGTERM
                print(consumer.health().state)
                os.kill(os.getpid(), signal.SIGTERM)
            consumer = Consumer(client, topic, "s", handle)
            consumer.stop_on_signals()
            consumer.run()
        """)
        self.assertEqual((result.stdout.split(), result.returncode), (["True", "True", "running"], 0), result.stderr)

    def test_errors_can_be_pickled(self) -> None:
        """multiprocessing.Pool waits forever for a task whose exception it cannot unpickle."""
        missing = new_error("topic_not_found", "gone")
        self.assertIsInstance(missing, NotFoundError)
        for error in [missing, SourceError("t", "s", missing), Retry(1), Postpone(1), DeadLetter("bad")]:
            copy = pickle.loads(pickle.dumps(error))
            self.assertEqual((type(copy), str(copy)), (type(error), str(error)))


class Models:
    async def test_model_arrives_equal_or_is_not_sent(self) -> None:
        class Required(BaseModel):
            order_id: str = Field(alias="orderId")

        class Optional(BaseModel):
            dry_run: bool = Field(False, alias="dryRun")

        class Outer(BaseModel):
            jobs: list[Optional]

        @pydantic.dataclasses.dataclass
        class Data:
            note: str = Field("", alias="Note")

        class Login(BaseModel):
            password: SecretStr

        producer = self.producer()
        for value in (
            Required(orderId="7"),
            Optional(),
            {"job": Optional(dryRun=True)},
            Outer(jobs=[{}]),
            Data(Note="a"),
        ):
            await self.result(producer.send_json(value))
            self.assertRaises(ValueError, producer.send_json, [value, Login(password="hunter2")])
        await self.result(producer.send_json(Login(password="hunter2"), default=lambda _: "converted"))
        sent = [{"orderId": "7"}, {"dryRun": False}, {"job": {"dryRun": True}}, {"jobs": [{"dryRun": False}]}]
        self.assertEqual([message.json() for message in await self.read_all()], [*sent, {"Note": "a"}, "converted"])


class ModelsInTests(unittest.TestCase):
    def test_field_names_are_kept_if_the_class_reads_them(self) -> None:
        class ByName(BaseModel):
            model_config = ConfigDict(populate_by_name=True)
            order_id: int = Field(alias="orderId")
            _cache: object = PrivateAttr(default_factory=object)

        class Outer(BaseModel):
            orders: dict[str, list[ByName]]

        message = make_message(json=Outer(orders={"a": [ByName(orderId=1)]}))
        self.assertEqual(message.json(), {"orders": {"a": [{"order_id": 1}]}})

    def test_computed_field_is_omitted_only_if_the_class_refuses_it(self) -> None:
        class Lenient(BaseModel):
            side: int

            @pydantic.computed_field
            def area(self) -> int:
                return self.side**2

        class Strict(Lenient):
            model_config = ConfigDict(extra="forbid")

        message = make_message(json=[Lenient(side=2), Strict(side=2)])
        self.assertEqual(message.json(), [{"side": 2, "area": 4}, {"side": 2}])

    def test_error_names_the_cause_but_no_value(self) -> None:
        class Login(BaseModel):
            password: SecretStr

        class Admin(Login):
            role: str

        class Job(BaseModel):
            model_config = ConfigDict(extra="allow")
            login: Login | None = None
            data: dict[str, object] = Field(default_factory=dict)

        class Hidden(BaseModel):
            token: str = Field(exclude=True)

        for value, cause in [
            (Job(login=Login(password="hunter2")), r"change: login\.password\. Pydantic writes asterisks"),
            (Job(login=Admin(password="", role="hunter2")), r"change: login\. To send it anyway"),
            (Job(data={"hunter2": (1, 2)}), r"change: data\. "),
            (Job(hunter2=(1, 2)), r"change: model_extra\. "),
            (Hidden(token="hunter2"), "validating it raises ValidationError"),
        ]:
            for encode in make_message, Result:
                with self.subTest(cause), self.assertRaisesRegex(ValueError, cause) as raised:
                    encode(json=[Job()] * 250 + [value])
                self.assertNotIn("hunter2", "".join(traceback.format_exception(raised.exception)))


ThreadedModels, AsyncModels = both_flavors(Models)
