"""Tests that need a process of their own."""

import os
import subprocess
import sys
import textwrap
import unittest
from pathlib import Path

from patience import NEVER
from spillway import Client, Producer
from support import ENDPOINT, TOKEN

PRELUDE = """
import asyncio, os, signal, sys, threading
from spillway import *
import patience
patience.lengthen_limits()
def connect(kind):
    return kind(os.environ["SPILLWAY_ENDPOINT"], token=os.environ["SPILLWAY_TOKEN"])
topic = sys.argv[1]
"""


def program_environment() -> dict[str, str]:
    """Lets a program import the modules of the tests."""
    paths = [str(Path(__file__).resolve().parent), os.environ.get("PYTHONPATH", "")]
    return os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, paths))}


class ProgramTest(unittest.TestCase):
    def run_program(self, code: str, *, before_import: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a program whose `topic` has one message for the subscription `s`."""
        with Client(ENDPOINT, token=TOKEN) as client:
            client.create_topic(self.id())
            client.create_subscription(self.id(), "s", visibility_timeout=600)
            Producer(client, self.id()).send("job").result()
        command = [sys.executable, "-c", before_import + PRELUDE + textwrap.dedent(code), self.id()]
        return subprocess.run(command, capture_output=True, text=True, timeout=NEVER, env=program_environment())
