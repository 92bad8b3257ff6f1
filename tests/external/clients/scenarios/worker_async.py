"""The scenarios' worker for the Python SDK with asyncio. See README.md."""

import asyncio
import hashlib
import signal
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import aiohttp
import protocol

from spillway import AsyncClient, AsyncConsumer, AsyncProducer, Message, Result, SpillwayError

command, endpoint, *arguments = sys.argv[1:]


async def produce(client: AsyncClient) -> None:
    async with AsyncProducer(client, "jobs") as producer, asyncio.TaskGroup() as flushes:
        while line := await asyncio.to_thread(sys.stdin.readline):
            if line == "flush\n":
                flushes.create_task(flush(producer))
            else:
                key, body = line.split()
                producer.send(body, key=key)


async def flush(producer: AsyncProducer) -> None:
    protocol.emit("flush started")  # no other task runs before the flush waits
    with protocol.reporting_flush():
        await producer.flush()


async def consume(client: AsyncClient, handler: Callable[[Message], Awaitable[Result | None]]) -> None:
    consumer = AsyncConsumer(client, "jobs", "worker", handler, **protocol.consumer_options())

    def stop() -> None:
        consumer.stop()
        protocol.emit("stopping")

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop)
    with protocol.reporting_health(consumer):
        await consumer.run()
    protocol.emit("run returned")


async def report(message: Message, body: bytes) -> None:
    request = asyncio.create_task(post(message, body))
    while not request.done():
        try:
            await asyncio.wait([request])
        except asyncio.CancelledError:
            protocol.emit(f"cancelled {message.id}")
    request.result()


async def post(message: Message, body: bytes) -> None:
    query, no_timeout = protocol.query(message), aiohttp.ClientTimeout()
    async with aiohttp.request("POST", arguments[0], params=query, data=body, timeout=no_timeout) as response:
        protocol.raise_for_response(response.status, response.headers)


async def block(message: Message) -> None:
    protocol.block(message)


async def await_cancellation(message: Message) -> None:
    protocol.emit(f"handling {message.key.decode()}")
    await asyncio.Event().wait()


async def report_body(message: Message) -> None:
    await report(message, message.body)


async def report_digest(message: Message) -> None:
    digest = hashlib.sha256()
    with message.open() as body:
        while chunk := body.read(1 << 20):
            digest.update(chunk)
    await report(message, digest.hexdigest().encode())


async def echo(message: Message) -> Result:
    await report(message, hashlib.sha256(message.body).hexdigest().encode())
    return Result(message.body)


async def upload(client: AsyncClient) -> None:
    producer = AsyncProducer(client, "jobs")
    results = [producer.send(path, key=path.name, **protocol.upload_options()) for path in map(Path, arguments)]
    await producer.flush()
    for _ in results:
        protocol.emit("sent")


async def download(client: AsyncClient, mode: str) -> None:
    async def handle(message: Message) -> None:
        with protocol.reporting_download(message):
            await asyncio.sleep(protocol.settings.get("read_delay", 0))
            if mode == "url":
                protocol.emit(f"url {await message.aurl()}")
            else:
                protocol.emit(f"sha256 {await (file_digest if mode == 'file' else stream_digest)(message)}")
        consumer.stop()

    consumer = AsyncConsumer(client, "jobs", "worker", handle, download=False, **protocol.consumer_options())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.stop)
    await consumer.run()


async def stream_digest(message: Message) -> str:
    async with message.aopen() as body:
        digest = hashlib.sha256(await body.read(protocol.MIB))
        protocol.emit("reading")
        await asyncio.sleep(protocol.settings.get("read_pause", 0))
        async for chunk in body:
            digest.update(chunk)
    return digest.hexdigest()


async def file_digest(message: Message) -> str:
    with (await message.apath()).open("rb") as file:
        protocol.emit("downloaded")
        await asyncio.sleep(protocol.settings.get("read_pause", 0))
        return (await asyncio.to_thread(hashlib.file_digest, file, "sha256")).hexdigest()


async def main() -> None:
    async with AsyncClient(endpoint, **protocol.client_options()) as client:
        if command == "produce":
            await produce(client)
        elif command == "consume":
            await consume(client, report_body)
        elif command == "open":
            await client.job_queue("videos", **protocol.queue_settings(*arguments))
        elif command == "upload":
            await upload(client)
        elif command == "download":
            await download(client, arguments[0])
        elif command == "echo":
            await consume(client, echo)
        elif command == "block":
            await consume(client, block)
        elif command == "await-cancellation":
            await consume(client, await_cancellation)
        else:
            await AsyncProducer(client, "jobs").send(Path(arguments[1]), key="large")
            await consume(client, report_digest)


try:
    asyncio.run(main())
except SpillwayError as error:
    sys.exit(f"error {error.code}: {error}")
