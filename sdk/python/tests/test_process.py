"""What happens at the end of the main thread, of an event loop and of the process."""

from programs import ProgramTest


class ProcessTest(ProgramTest):
    def test_both_flavors_work_after_the_main_thread_has_ended(self) -> None:
        result = self.run_program("""
            def work():
                threading.main_thread().join()
                consumer = Consumer(connect(Client), topic, "s", lambda m: (print(m.body.decode()), consumer.stop()))
                consumer.run()
                print(asyncio.run(connect(AsyncClient).get_topic(topic))["name"])
            threading.Thread(target=work).start()
        """)
        self.assertEqual(result.stdout.split(), ["job", self.id()], result.stderr)

    def test_second_interrupt_ends_the_process_although_a_handler_hangs(self) -> None:
        result = self.run_program("""
            def handle(message):
                while not message.cancelled.wait(0.1):
                    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
                threading.Event().wait()
            signal.signal(signal.SIGINT, signal.default_int_handler)
            Consumer(connect(Client), topic, "s", handle, drain_timeout=None).run()
        """)
        self.assertIn("KeyboardInterrupt", result.stderr)

    def test_end_of_the_event_loop_sends_queued_messages(self) -> None:
        """The loop ends before the producer's task starts, while it lingers, and at each step of its requests."""
        result = self.run_program("""
            import io
            from spillway import read
            async def send(name, steps, linger):
                async with connect(AsyncClient) as client:
                    producer = AsyncProducer(client, name, linger=linger)
                    for body in "a", io.BytesIO(b"b"), b"c" * (2 << 20 if steps == 3 else 1), "d":
                        producer.send(body, key="k")
                    if not steps:
                        for task in asyncio.all_tasks() - {asyncio.current_task()}:
                            task.cancel()
                    for _ in range(steps):
                        await asyncio.sleep(0.002)
                        for task in asyncio.all_tasks() - {asyncio.current_task()}:
                            task.cancel()
            client = connect(Client)
            for steps, linger in (0, 600), (1, 600), (3, 0), (40, 0):
                client.create_topic(name := f"{topic}.{steps}")
                asyncio.run(send(name, steps, linger))
                print("".join(message.body[:1].decode() for message in read(client, name)))
        """)
        self.assertEqual((result.stdout.split(), result.returncode), (["abcd"] * 4, 0), result.stderr)

    def test_end_of_the_event_loop_gives_up_after_one_failed_batch(self) -> None:
        result = self.run_program("""
            import socket
            closed = socket.socket()
            closed.bind(("127.0.0.1", 0))
            async def send():
                client = AsyncClient(f"http://127.0.0.1:{closed.getsockname()[1]}", retry_for=0.1)
                producer = AsyncProducer(client, topic)
                return [producer.send("a" * 1_000_000) for _ in range(12)]
            print(*[future.exception().code for future in asyncio.run(send())])
        """)
        self.assertEqual(result.stdout.split(), ["no_answer"] * 4 + ["canceled"] * 8, result.stderr)

    def test_unsent_messages_are_reported(self) -> None:
        result = self.run_program("""
            moved, forgotten = (AsyncProducer(connect(AsyncClient), topic, linger=600) for _ in range(2))
            async def send():
                moved.send("a"), forgotten.send("b"), forgotten.send("c")
            def flush_in_another_loop():
                try:
                    asyncio.run(moved.flush())
                except Exception as error:
                    print(error)
            loop = asyncio.new_event_loop()
            loop.run_until_complete(send())
            flush_in_another_loop()
            loop.close()
            flush_in_another_loop()
            async def send_again():
                print("id" in await moved.send(bytes(2 << 20)))  # a large body does not linger
            asyncio.run(send_again())
        """)
        self.assertRegex(result.stdout, "sending in another event loop.*\ncanceled: the event loop stopped.*\nTrue\n")
        self.assertIn("the process is ending with 2 unsent messages", result.stderr)
