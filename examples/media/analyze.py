"""Measures a WAV file. It reads the upload as a stream, so the file need not fit in memory or on disk."""

import os
import wave
from array import array
from typing import BinaryIO

from spillway import Client, LambdaHandler, Message, SigV4

BARS = 200
BLOCK_BYTES = 1 << 20


def block_peak(block: bytes, width: int) -> float:
    """Returns the highest level from 0 to 1, judged by the upper 16 bits of each sample."""
    upper = bytearray(len(block) // width * 2)
    upper[0::2], upper[1::2] = block[width - 2 :: width], block[width - 1 :: width]
    samples = array("h", upper)
    return max(max(samples), -min(samples)) / 32768


def measure(stream: BinaryIO, job: Message) -> dict[str, object]:
    with wave.open(stream, "rb") as audio:
        channels, width, rate, frames = audio.getparams()[:4]
        if width not in (2, 3, 4) or not rate or not frames:
            raise wave.Error("it has no samples of 16, 24 or 32 bits")
        waveform = [0.0] * min(BARS, frames)
        for bar in range(len(waveform)):
            if job.cancelled:
                raise InterruptedError
            job.progress(bar / len(waveform))
            while remaining := (bar + 1) * frames // len(waveform) - audio.tell():
                count = min(remaining, BLOCK_BYTES // (channels * width))
                if len(block := audio.readframes(count)) < count * channels * width:
                    raise EOFError
                waveform[bar] = max(waveform[bar], round(block_peak(block, width), 4))
    return {"seconds": frames / rate, "peak": max(waveform), "waveform": waveform}


def handle(job: Message) -> dict[str, object]:
    """A bad file is a result, because a retry would not help. Other failures are retried, and then dead-lettered."""
    with job.open() as stream:
        try:
            report = measure(stream, job)
        except (wave.Error, EOFError, RuntimeError) as error:  # the last means a chunk that exceeds the file
            report = {"error": f"not a usable WAV file: {str(error) or 'it ends too early'}"}
        while stream.read(BLOCK_BYTES):  # the SDK verifies the checksum at the end of the stream
            pass
    return report


handler = LambdaHandler(handle, client=Client(os.environ["SPILLWAY_ENDPOINT"], iam=SigV4()), download=False)
