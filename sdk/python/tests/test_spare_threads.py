"""Reusing the threads that send messages and wait for jobs."""

import queue
import threading
import unittest
from contextvars import ContextVar
from unittest.mock import patch

from programs import ProgramTest
from spillway._http.spare_threads import Spare, end_spares, run_in_thread, spares

variable = ContextVar("variable", default="unset")


class SpareThreads(unittest.TestCase):
    def setUp(self) -> None:
        self.enterContext(patch("spillway._http.spare_threads.SPARE_SECONDS", 60))
        self.addCleanup(end_spares)
        self.threads: queue.SimpleQueue[threading.Thread] = queue.SimpleQueue()
        self.waiting, self.values = spares[self.id(), True], []

    def work(self) -> None:
        self.values.append(variable.get())
        variable.set("set")
        self.threads.put(threading.current_thread())

    def run_work(self) -> threading.Thread:
        run_in_thread(self.work, self.id(), daemon=True)
        return self.threads.get(timeout=60)

    def until_spare(self, thread: threading.Thread) -> None:
        while thread.is_alive() and not any(spare.thread is thread for spare in self.waiting.copy()):
            thread.join(0.002)

    def test_thread_is_reused_but_not_its_context(self) -> None:
        self.until_spare(first := self.run_work())
        self.until_spare(second := self.run_work())
        self.assertEqual((second, self.values), (first, ["unset", "unset"]))

    def test_work_does_not_wait_for_a_busy_thread(self) -> None:
        proceed = threading.Event()
        self.addCleanup(proceed.set)
        self.until_spare(busy := self.run_work())
        run_in_thread(proceed.wait, self.id(), daemon=True)
        self.until_spare(other := self.run_work())
        self.assertIsNot(other, busy)
        proceed.set()
        self.until_spare(busy)

    def test_thread_ends_without_work_and_then_refuses_it(self) -> None:
        with patch("spillway._http.spare_threads.SPARE_SECONDS", 0):
            thread = self.run_work()
            thread.join(60)
            self.assertEqual((thread.is_alive(), len(self.waiting)), (False, 0))
            self.waiting.append(ending := Spare())
            self.assertIsNone(ending.wait())
            self.run_work().join(60)

    def test_caller_does_the_work_if_no_thread_can_start(self) -> None:
        with patch.object(threading.Thread, "start", side_effect=RuntimeError):
            self.assertIs(self.run_work(), threading.current_thread())


class Processes(ProgramTest):
    def test_round_trips_start_no_threads_and_leave_none_to_a_fork(self) -> None:
        result = self.run_program("""
            import time, warnings
            from spillway._http import spare_threads
            warnings.simplefilter("error", DeprecationWarning)
            spare_threads.SPARE_SECONDS = 60
            jobs = connect(Client).job_queue(topic + ".jobs")
            def round_trip():
                job = jobs.submit("job")
                job.cancel()
                job.wait()
                while sum(map(len, spare_threads.spares.values())) < threading.active_count() - 1:
                    time.sleep(0.002)
                return set(threading.enumerate())
            print(len(round_trip() | round_trip() | round_trip()), flush=True)
            if not os.fork():
                print(len(round_trip()), flush=True)
                os._exit(0)
            os.wait()
            print(threading.active_count())
        """)
        self.assertEqual((result.stdout.split(), result.stderr), (["3", "3", "1"], ""))

    def test_process_ends_only_after_a_reused_thread_has_sent_its_message(self) -> None:
        result = self.run_program("""
            producer = Producer(connect(Client), topic, linger=0.2)
            producer.send("first").result()
            producer.send("second").add_done_callback(lambda sent: print("id" in sent.result()))
        """)
        self.assertEqual((result.stdout, result.stderr), ("True\n", ""))
