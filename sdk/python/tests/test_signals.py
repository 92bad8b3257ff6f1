"""Stopping a threaded consumer from a signal handler."""

import signal
import socket
import threading
import time
import unittest

from spillway import Client, Consumer


class Signals(unittest.TestCase):
    def test_signal_that_reaches_another_thread_stops_the_consumer(self) -> None:
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        consumer = Consumer(Client(f"http://127.0.0.1:{silent.getsockname()[1]}"), "t", "s", lambda _: None)
        previous = signal.signal(signal.SIGUSR1, lambda *_: consumer.stop())
        self.addCleanup(signal.signal, signal.SIGUSR1, previous)
        returned, rescued = threading.Event(), threading.Event()

        def signal_this_thread() -> None:
            with silent.accept()[0]:
                time.sleep(0.1)  # the main thread is now waiting
                signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
                if not returned.wait(20):
                    rescued.set()
                    consumer.stop()

        sender = threading.Thread(target=signal_this_thread)
        sender.start()
        consumer.run()
        returned.set()
        sender.join()
        self.assertFalse(rescued.is_set(), "the signal's handler did not run")
