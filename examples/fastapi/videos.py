"""Transcodes two videos at a time for each customer. A gateway must authenticate them, and set the header Customer."""

from contextlib import suppress
from subprocess import PIPE, Popen

from fastapi import FastAPI, Header, HTTPException, Response, UploadFile
from fastapi.responses import RedirectResponse

from spillway import Client, Job, JobStatus, JobUnknownError, Message, Result

videos = Client("http://127.0.0.1:8080").job_queue("videos", max_in_flight_per_key=2)
app = FastAPI()


def owned(id: str, customer: str) -> Job:
    with suppress(JobUnknownError):
        if videos.job(id).status().key == customer:  # an ID is easy to guess
            return videos.job(id)
    raise HTTPException(404)


@app.post("/videos", status_code=202)
def upload(video: UploadFile, customer: str = Header()) -> dict[str, str]:
    return {"id": videos.submit(video.file, key=customer).id}


@app.get("/videos/{id}")
def status(id: str, customer: str = Header()) -> JobStatus:
    return owned(id, customer).status()


@app.delete("/videos/{id}")
def cancel(id: str, customer: str = Header()) -> dict[str, bool]:
    return {"cancelled": owned(id, customer).cancel().cancelled}


@app.get("/videos/{id}/result")
def result(id: str, customer: str = Header()) -> Response:
    if (job := owned(id, customer)).status().state != "succeeded" or not (video := job.result()):
        raise HTTPException(409, "the job has no result")
    return RedirectResponse(video.url()) if video.by_reference else Response(video.body, media_type="video/webm")


def transcode(message: Message) -> Result:
    output = message.path().with_name("output.webm")  # it is removed with the input
    with Popen(["ffmpeg", "-nostdin", "-progress", "-", "-i", message.path(), output], stdout=PIPE) as ffmpeg:
        for line in ffmpeg.stdout or ():
            if message.cancelled:
                ffmpeg.kill()
            elif line.startswith(b"out_time="):
                message.progress({"position": line.decode().strip().removeprefix("out_time=")})
    if ffmpeg.returncode:
        raise RuntimeError(f"ffmpeg exited with status {ffmpeg.returncode}")
    return Result(output, content_type="video/webm")


if __name__ == "__main__":
    videos.worker(transcode, concurrency=4).run()
