"""The scenarios' worker for the Python SDK with threads. See README.md."""

import hashlib
import signal
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlencode

import protocol
import urllib3

from spillway import Client, Consumer, Message, Producer, Result, SpillwayError

command, endpoint, *arguments = sys.argv[1:]


def produce(client: Client) -> None:
    with Producer(client, "jobs") as producer:
        for line in sys.stdin:
            if line == "flush\n":
                start_flush(producer)
            else:
                key, body = line.split()
                producer.send(body, key=key)


def start_flush(producer: Producer) -> None:
    """Returns once the flush waits for the messages so far, or has ended."""
    thread = threading.Thread(target=flush, args=[producer])
    thread.start()
    while (frame := sys._current_frames().get(thread.ident or 0)) and frame.f_code.co_name != "wait":
        time.sleep(protocol.POLL_INTERVAL)
    protocol.emit("flush started")


def flush(producer: Producer) -> None:
    with protocol.reporting_flush():
        producer.flush()


def consume(client: Client, handler: Callable[[Message], Result | None]) -> None:
    consumer = Consumer(client, "jobs", "worker", handler, **protocol.consumer_options())

    def stop(*_: object) -> None:
        consumer.stop()
        protocol.emit("stopping")

    signal.signal(signal.SIGTERM, stop)
    with protocol.reporting_health(consumer):
        consumer.run()
    protocol.emit("run returned")


def report(message: Message, body: bytes) -> None:
    finished = threading.Event()
    threading.Thread(target=watch_cancellation, args=[message, finished], daemon=True).start()
    try:
        url = f"{arguments[0]}?{urlencode(protocol.query(message))}"
        response = urllib3.request("POST", url, body=body, timeout=None, retries=False)
        protocol.raise_for_response(response.status, response.headers)
    finally:
        finished.set()


def watch_cancellation(message: Message, finished: threading.Event) -> None:
    while not finished.wait(protocol.POLL_INTERVAL):
        if message.cancelled.is_set():
            protocol.emit(f"cancelled {message.id}")
            return


def await_cancellation(message: Message) -> None:
    protocol.emit(f"handling {message.key.decode()}")
    message.cancelled.wait()
    raise InterruptedError


def report_digest(message: Message) -> None:
    digest = hashlib.sha256()
    with message.open() as body:
        while chunk := body.read(1 << 20):
            digest.update(chunk)
    report(message, digest.hexdigest().encode())


def echo(message: Message) -> Result:
    body = message.path().read_bytes()
    report(message, hashlib.sha256(body).hexdigest().encode())
    return Result(body)


def upload(client: Client) -> None:
    producer = Producer(client, "jobs")
    results = [producer.send(path, key=path.name, **protocol.upload_options()) for path in map(Path, arguments)]
    producer.flush()
    for _ in results:
        protocol.emit("sent")


def download(client: Client, mode: str) -> None:
    def handle(message: Message) -> None:
        with protocol.reporting_download(message):
            time.sleep(protocol.settings.get("read_delay", 0))
            protocol.emit(f"url {message.url()}" if mode == "url" else f"sha256 {read_digest(message, mode)}")
        consumer.stop()

    consumer = Consumer(client, "jobs", "worker", handle, download=False, **protocol.consumer_options())
    signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
    consumer.run()


def read_digest(message: Message, mode: str) -> str:
    with message.path().open("rb") if mode == "file" else message.open() as body:
        if mode == "file":
            protocol.emit("downloaded")
        digest = hashlib.sha256(body.read(protocol.MIB))
        protocol.emit("reading")
        time.sleep(protocol.settings.get("read_pause", 0))
        while chunk := body.read(protocol.MIB):
            digest.update(chunk)
    return digest.hexdigest()


def main() -> None:
    with Client(endpoint, **protocol.client_options()) as client:
        if command == "produce":
            produce(client)
        elif command == "consume":
            consume(client, lambda message: report(message, message.body))
        elif command == "open":
            client.job_queue("videos", **protocol.queue_settings(*arguments))
        elif command == "upload":
            upload(client)
        elif command == "download":
            download(client, arguments[0])
        elif command == "echo":
            consume(client, echo)
        elif command == "block":
            consume(client, protocol.block)
        elif command == "await-cancellation":
            consume(client, await_cancellation)
        else:
            Producer(client, "jobs").send(Path(arguments[1]), key="large").result()
            consume(client, report_digest)


try:
    main()
except SpillwayError as error:
    sys.exit(f"error {error.code}: {error}")
