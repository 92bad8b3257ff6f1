"""Makes the requests of a round trip to the server in ../floor.go, with nothing but http.client."""

import json
import sys
from http.client import HTTPConnection
from typing import Any

from driver import Job, Sender, handle, serve, settings

connection = HTTPConnection(settings["url"].removeprefix("http://"))


def post(path: str, value: object = None) -> Any:  # noqa: ANN401
    connection.request("POST", path, None if value is None else json.dumps(value).encode())
    return json.loads(connection.getresponse().read() or "null")


def send(job: Job) -> None:
    post("/submit", job)


def round_trip(job: Job) -> tuple[object, bool]:
    send(job)
    return post("/wait"), False


if sys.argv[1] == "work":
    result = None
    while True:
        result = handle(post("/claim", result), True)
else:
    serve(Sender(send, round_trip, lambda: 0))
