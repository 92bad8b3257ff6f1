"""Stopping a consumer with a signal."""

import signal
import socket
import threading
import unittest

from patience import HANG
from programs import ProgramTest
from spillway import Client, Consumer
from timing import be_patient, block_for_faults


class Signals(unittest.TestCase):
    def test_signal_that_reaches_another_thread_stops_the_consumer(self) -> None:
        be_patient(self)
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        consumer = Consumer(Client(f"http://127.0.0.1:{silent.getsockname()[1]}"), "t", "s", lambda _: None)
        previous = signal.signal(signal.SIGUSR1, lambda *_: consumer.stop())
        self.addCleanup(signal.signal, signal.SIGUSR1, previous)
        returned, rescued = threading.Event(), threading.Event()

        def signal_this_thread() -> None:
            with silent.accept()[0]:
                block_for_faults(0.1)  # makes it likely that the main thread waits already
                signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
                if not returned.wait(HANG):
                    rescued.set()
                    consumer.stop()

        sender = threading.Thread(target=signal_this_thread)
        sender.start()
        consumer.run()
        returned.set()
        sender.join()
        self.assertFalse(rescued.is_set(), "the signal's handler did not run")


class StopOnSignals(ProgramTest):
    def test_every_kind_of_consumer_finishes_its_job(self) -> None:
        result = self.run_program("""
            def signal_and_wait():
                os.kill(os.getpid(), number)
                while consumer.health().state != "stopping":
                    threading.Event().wait(0.01)
            def handle(message):
                signal_and_wait()
                print(message.attempt, message.cancelled.is_set())
            async def ahandle(message):
                await asyncio.to_thread(handle, message)
            async def arun():
                consumer.stop_on_signals()
                await consumer.run()
            for number in signal.SIGTERM, signal.SIGINT:
                for consumer in (
                    Consumer(connect(Client), topic, "s", handle),
                    PriorityConsumer(connect(Client), [Source(topic, "s")], handle),
                    AsyncConsumer(connect(AsyncClient), topic, "s", ahandle),
                    AsyncPriorityConsumer(connect(AsyncClient), [Source(topic, "s")], ahandle),
                ):
                    signal.signal(signal.SIGINT, signal.default_int_handler)
                    if consumer.handler is ahandle:
                        asyncio.run(arun())
                    else:
                        consumer.stop_on_signals()
                        consumer.run()
                    Producer(connect(Client), topic).send("job").result()
        """)
        self.assertEqual(result.stdout.splitlines(), ["1 False"] * 8, result.stderr)

    def test_signal_reaches_all_consumers_and_the_application_and_later_ends_the_process(self) -> None:
        result = self.run_program("""
            signal.signal(signal.SIGUSR1, lambda *_: print("application"))
            consumers = [Consumer(connect(Client), topic, "s", print) for _ in range(2)]
            for consumer in consumers:
                consumer.stop_on_signals(signal.SIGUSR1, signal.SIGTERM)
            signal.raise_signal(signal.SIGUSR1)
            for consumer in consumers:
                consumer.run()
                print(consumer.health().state, flush=True)
            signal.raise_signal(signal.SIGTERM)
        """)
        self.assertEqual(result.stdout.split(), ["application", "stopped", "stopped"], result.stderr)
        self.assertEqual(result.returncode, -signal.SIGTERM)

    def test_second_interrupt_ends_the_process_although_a_handler_hangs(self) -> None:
        result = self.run_program("""
            def handle(message):
                os.kill(os.getpid(), signal.SIGINT)
                while consumer.health().state != "stopping":
                    threading.Event().wait(0.01)
                os.kill(os.getpid(), signal.SIGINT)
                threading.Event().wait()
            signal.signal(signal.SIGINT, signal.default_int_handler)
            consumer = Consumer(connect(Client), topic, "s", handle, drain_timeout=None)
            consumer.stop_on_signals()
            consumer.run()
        """)
        self.assertIn("KeyboardInterrupt", result.stderr)
